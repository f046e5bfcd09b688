"""The shared module that docs/guides/integrations.md recommends for an application."""

import os

import coord
from coord._process import stop_limits

# Tests check that an exit releases the locks. A worker may first have to take the member over, and under gevent start a
# helper process for it, which can exceed the usual limit on a busy machine.
stop_limits.CLOSE_SECONDS = 30.0

#: The timeouts outlast any pause of the machine. A test that wrongly waits for a session to expire therefore fails.
SMALL = coord.Options(wal_segment_bytes=1 << 20, session_ttl=300.0, default_timeout=50.0)

here = coord.open(data_dir=os.environ["DATA"], on_fork="attach", lazy=True, options=SMALL)
