"""The shared module that docs/guides/integrations.md recommends for an application."""

from __future__ import annotations

import os

import coord

#: The timeouts outlast any pause of the machine. A test that wrongly waits for a session to expire therefore fails.
SMALL = coord.Options(wal_segment_bytes=1 << 20, session_ttl=300.0, default_timeout=50.0)

here = coord.open(data_dir=os.environ["DATA"], on_fork="attach", lazy=True, options=SMALL)
