"""`coord doctor` reports a disk that never completes a sync, instead of waiting for it."""

import threading

from coord._consensus.storage.files import OsFiles
from coord.cli.diagnostics import checks, measure
from support.waiting import MAX_WAIT, until


def test_a_hung_sync_is_a_finding(tmp_path, monkeypatch):
    repaired = threading.Event()
    monkeypatch.setattr(OsFiles, "sync", lambda *arguments: repaired.wait(MAX_WAIT))
    monkeypatch.setattr(measure, "_HUNG_SECONDS", 0.1)
    finding, _ = checks.check_disk(checks.MemberSetup(str(tmp_path)), 0.0)
    repaired.set()
    until(lambda: all(thread.name != "coord-doctor-disk" for thread in threading.enumerate()))
    assert finding.mark == checks.ERROR
    assert "has not completed a test write" in finding.found
    assert not list(tmp_path.iterdir())
