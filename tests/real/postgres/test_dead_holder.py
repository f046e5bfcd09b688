"""A non-blocking acquire gets the lock of a holder that died on another machine while no other process was running."""

import subprocess
import sys
import time

import coord
from coord._backends.postgres import applier
from support.waiting import MAX_WAIT

_TTL = 12.0
_HOLDER = """
import os, sys, coord
here = coord.connect(sys.argv[1], group=sys.argv[2], options=coord.Options(session_ttl=float(sys.argv[3])), timeout=60)
hold = here.lock("x", lock_delay=0).acquire()
os._exit(0)
"""


def test_the_wait_for_the_dead_holders_lease_may_exceed_the_default_timeout(url, group, connect, monkeypatch, tmp_path):
    monkeypatch.setattr(applier, "_REATTEMPT_SECONDS", MAX_WAIT)  # the time for the retry that follows the lease
    subprocess.run([sys.executable, "-c", _HOLDER, url, group, str(_TTL)], check=True, timeout=2 * MAX_WAIT)
    monkeypatch.setenv("TMPDIR", str(tmp_path))  # hides the holder's lock file
    time.sleep(_TTL + 0.5)  # the TTL must pass while no process runs
    here = connect(options=coord.Options(default_timeout=_TTL - 2))
    assert here.lock("x").acquire(blocking=False) is not None
