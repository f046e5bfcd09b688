"""Every member of the public API has a row in `calls.py`, or a reason here for having none."""

import inspect
from collections import Counter

import coord
import coord.aio
from real.events import api, table
from real.events.calls import CALLS

_CHANGES = "put delete require require_empty require_exists require_revision require_value"
#: For each reason, the members by class. The class "" has the functions.
WITHOUT_ROW = {
    "It creates a handle or a decorator, whose calls have rows.": {
        "": "from_env Node",
        "Coordinator": "barrier counter double_barrier election health lock once party register schedule_set shards "
        "transaction",
        "ConfigMap": "transaction",
    },
    "It reads or changes only the state of this process.": {
        "Barrier": "name",
        "Cluster": "sync",
        "ConfigMap": "sync",
        "Coordinator": "call default_timeout group has_copy home name options session wrap_work",
        "Counter": "default name",
        "DistributedTransaction": f"__enter__ id revision {_CHANGES}",
        "DoubleBarrier": "count name",
        "Election": "failures is_leader name priority",
        "Hold": "__enter__ check held lost name on_lost remaining sequencer shared slot stopping token",
        "Job": "next_due sync",
        "Leadership": "value wait_stopping",
        "Lock": "fenced name permits priority shared timeout",
        "Observation": "__exit__ __iter__ close closed",
        "Party": "joined name",
        "Register": "name",
        "Session": "EXPIRED JEOPARDY SUSPENDED VALID beat id on_change remaining state",
        "Shards": "name",
        "Transaction": f"__enter__ {_CHANGES}",
        "Transactions": "blocked sync",
        "Watch": "__exit__ __iter__ close closed",
    },
    "It declares or withdraws background work, and does not wait. The table in real/promises covers that work.": {
        "Coordinator": "on_leader schedule unschedule",
        "Election": "on_elected on_jeopardy on_revoked volunteer",
        "Shards": "on_assigned",
        "Transactions": "register",
    },
    "It creates a coordinator, and reaches the group through Coordinator.start.": {"": "connect open"},
    "It always raises TypeError.": {"ConfigMap": "clear"},
    "It would delete a key of another row. It consists of a read and a deletion, like pop.": {"ConfigMap": "popitem"},
    "It needs a coord.Node, which shares no member with other workers and does not start on first use.": {
        "ThreePhaseTransaction": f"__enter__ __exit__ call commit enlist id rollback {_CHANGES}",
    },
    "Only coord calls it.": {
        "Watch": "abort begin_at begin_with conflates end has_callback is_over notify_again put take when_over "
        "would_miss",
    },
}
WITH_ROW = {name for call in CALLS for name in call.names}
EXCUSED = [
    f"{owner}.{name}".lstrip(".")
    for members in WITHOUT_ROW.values()
    for owner, names in members.items()
    for name in names.split()
]


def public():
    return {name for form in api.FORMS for name in api.members(form)}


def unlisted():
    return public() - WITH_ROW - set(EXCUSED)


def test_every_public_member_has_a_row_or_a_reason():
    assert unlisted() == set()


def test_a_new_member_is_reported(monkeypatch):
    monkeypatch.setattr(coord.Counter, "__len__", lambda self: 0, raising=False)
    monkeypatch.setattr(coord.aio.Lock, "novel", lambda self: None, raising=False)
    assert unlisted() == {"Counter.__len__", "Lock.novel"}


def test_no_name_is_stale_or_listed_twice():
    labels = [call.label for call in CALLS]
    assert WITH_ROW | set(EXCUSED) <= public()
    assert [name for name, count in Counter([*WITH_ROW, *EXCUSED]).items() if count > 1] == []
    assert len(labels) == len(set(labels))
    assert {label for cells in table.EXEMPTIONS for label in cells.labels} <= set(labels)
    assert {cells.event for cells in table.EXEMPTIONS} <= set(table.EVENTS)


def test_each_form_runs_every_row_that_it_has_a_member_for():
    for form in api.FORMS:
        run = {name for call in table.calls_of(form, "one_machine") for name in call.names}
        assert WITH_ROW & set(api.members(form)) <= run


def test_a_row_passes_on_the_timeout_of_its_call():
    timed = {
        name
        for form in api.FORMS
        for name, member in api.members(form).items()
        if inspect.isfunction(member) and "timeout" in inspect.signature(member).parameters
    }
    passed = {name for call in CALLS if call.has_timeout for name in call.names}
    assert timed & WITH_ROW - passed == {"ConfigMap.watch"}  # its timeout limits each step of the iteration
