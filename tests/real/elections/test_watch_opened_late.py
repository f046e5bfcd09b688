"""A leader's loop over a watch is interrupted even if the signal came while the watch waited for its first keys."""

import threading

import coord
from coord._features.config import watching
from coord._features.locks import leader_watches
from coord._features.running import lost_terms
from coord.testing import Group
from support.waiting import MAX_WAIT, until


def test_a_resignation_during_the_read_of_the_first_keys(monkeypatch):
    monkeypatch.setattr(leader_watches, "QUIET_SECONDS", 0.0)
    monkeypatch.setattr(lost_terms, "TRAPPED_SECONDS", 0.05)
    is_reading, terms, errors = threading.Event(), [], []

    def read_slowly(caller, options):
        is_reading.set()
        until(terms[0].stopping.peek, "the resignation")

    def lead(leadership):
        terms.append(leadership)
        try:
            list(node.config.watch("k"))
        except coord.CoordError as error:
            errors.append(type(error))

    monkeypatch.setattr(watching, "await_current_keys", read_slowly)
    with Group(["a"]) as group:
        node = group.leader()
        election = node.election("scanner")
        election.on_elected(lead)
        election.volunteer()
        assert is_reading.wait(MAX_WAIT)
        election.resign()
        until(lambda: errors, "the end of the loop")
        assert errors == [coord.LeadershipLost]
        election.close()
