"""What docs/guides/integrations.md says a host needs: one module, imported wherever it is used."""

from __future__ import annotations

import os

import coord

#: No pause of the machine ends a session, or a call; and who waits for the end of a session is found.
SMALL = coord.Options(wal_segment_bytes=1 << 20, session_ttl=300.0, default_timeout=50.0)

here = coord.open(data_dir=os.environ["DATA"], on_fork="attach", lazy=True, options=SMALL)
