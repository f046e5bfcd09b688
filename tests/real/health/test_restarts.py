"""A start of a host's member counts as a restart of the application, unless a running worker takes the member over."""

import coord
from coord._consensus.storage.liveness import LivenessLock
from coord._consensus.wire.version import NEWEST
from coord._member.survey import Survey
from support.node_group import STEADY
from support.waiting import MAX_WAIT, until


def test_only_a_worker_that_outlived_the_previous_member_makes_a_start_a_takeover(harness, monkeypatch):
    directory = harness.directory / "data"
    surveys = []
    monkeypatch.setattr(Survey, "run", lambda survey: surveys.append(survey))

    def run_member():
        surveys.clear()
        with coord.open(data_dir=directory, mode="thread", options=STEADY, registry=None, timeout=MAX_WAIT) as here:
            here.config.put("key", 1, timeout=MAX_WAIT)
            return until(lambda: surveys)[-1].is_takeover

    def file_time():
        (directory / "now").touch()
        return (directory / "now").stat().st_mtime

    assert not run_member()
    stopped_at = file_time()
    until(lambda: file_time() > stopped_at)
    harness.callback(LivenessLock(str(directory), "sibling", NEWEST).release)
    assert not run_member(), "the sibling has started together with this member"
    assert run_member(), "the sibling has outlived the previous member"
