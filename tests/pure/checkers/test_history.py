"""Recording, saving and loading histories."""

import json
import threading
from pathlib import Path
from typing import Any

import pytest

from coord.testing.history import (
    CONFLICT,
    FAILED,
    OK,
    UNKNOWN,
    UNSAID,
    Change,
    Found,
    History,
    HistoryError,
    HistoryViolation,
    Operation,
    Watched,
    identity,
)
from coord.testing.linearizability import UNDECIDED, check, check_config
from coord.testing.models import ConfigModel, LockModel
from pure.checkers.text import history
from support.checkers.anomalies import STALE_READ
from support.checkers.revisions import check_revisions
from support.register_model import RegisterModel

VALUES: list[Any] = [None, True, 0, 1.5, "text", b"\x00\xff", [1, b"x", {"$bytes": "00"}], {"$$a": {"b": b""}}, {}]


def shown(operations: list[Operation]) -> list[str]:
    return [f"{operation} {operation.at} {operation.process}" for operation in operations]


def recorded(recorder: History) -> None:
    """Record every kind of operation, outcome and watch event."""
    for number, value in enumerate(VALUES):
        operation = recorder.begin(number, "a", "put", f"k{number}", value=value)
        recorder.ok(number + 0.5, operation, revision=number + 3)
        read = recorder.begin(number + 0.6, "a", "get", f"k{number}")
        recorder.ok(number + 0.7, read, found=Found(value, number + 3, number + 3, 1), at=number + 3)
    recorder.ok(51, recorder.begin(50, "b", "delete", "k1"), revision=60, existed=False)
    recorder.conflict(53, recorder.begin(52, "b", "compare_and_set", "k2", value=1, revision=7), found=None)
    transaction = recorder.begin(54, "b", "transaction", puts={"x": 1}, deletes=["y"], requires={"z": 3, "w": 0})
    recorder.conflict(55, transaction, key="z", found=Found(9, 4))
    recorder.conflict(57, recorder.begin(56, "b", "transaction", requires={"z": 3, "w": 0}))
    recorder.failed(recorder.begin(58, "b", "put", "k", value=1))
    recorder.unknown(recorder.begin(59, "b", "put", "k", value=2))
    recorder.ok(61, recorder.begin(60, "c", "look", "k", process="other"), found=None, at=12)
    recorder.ok(63, recorder.begin(62, "d", "acquire", "lock"), token=5)
    recorder.ok(65, recorder.begin(64, "d", "release", "lock", token=5), existed=True)
    recorder.begin(66, "d", "put", "k", value="never ended")
    watched = recorder.watch("w", prefix="k", from_revision=3)
    recorder.told(watched, Change(3, "k0", b"v"))
    recorder.told(watched, Change(4, "k0", deleted=True))


def test_a_dumped_history_loads_unchanged(tmp_path: Path) -> None:
    recorder = History(process="p")
    recorded(recorder)
    recorder.dump(tmp_path / "history")
    loaded = History.load(tmp_path / "history")
    assert shown(loaded.operations) == shown(recorder.operations)
    for one, other in zip(recorder.operations, loaded.operations, strict=True):
        for name in Operation.__slots__:
            assert getattr(one, name) == getattr(other, name), f"{name} of {one}"
    (watch,), same = recorder.watches, loaded.watches
    assert watch.events == same[0].events
    assert str(watch) == str(same[0]) == "watch w of 'k' in p"
    for name in Watched.__slots__:
        assert getattr(watch, name) == getattr(same[0], name), name
    assert {op.outcome for op in loaded.operations} == {OK, CONFLICT, FAILED, UNKNOWN}
    with pytest.raises(FileExistsError):
        recorder.dump(tmp_path / "history")


def test_a_history_written_incrementally_equals_its_dump(tmp_path: Path) -> None:
    recorder = History(process="p", path=tmp_path / "through")
    recorded(recorder)
    recorder.close()
    recorder.dump(tmp_path / "dumped")
    through, dumped = (History.load(tmp_path / name) for name in ("through", "dumped"))
    assert shown(through.operations) == shown(dumped.operations) == shown(recorder.operations)
    assert through.watches[0].events == dumped.watches[0].events
    assert all(json.loads(line) for line in (tmp_path / "through").read_text().splitlines())


def test_the_history_of_a_killed_process_includes_its_pending_calls(tmp_path: Path) -> None:
    recorder = History(process="p", path=tmp_path / "p")
    recorder.ok(1, recorder.begin(0, "a", "put", "k", value=1), revision=5)
    recorder.begin(2, "a", "put", "k", value=2)
    with (tmp_path / "p").open("ab") as file:
        file.write(b'{"line": "begin", "num')
    other = History(process="q", path=tmp_path / "q")
    other.ok(4, other.begin(3, "a", "get", "k"), found=Found(2, 6))
    loaded = History.load(tmp_path / "p", tmp_path / "q")
    put, doubtful, get = loaded.operations
    assert (put.outcome, doubtful.outcome, get.outcome) == (OK, UNKNOWN, OK)
    assert doubtful.returned == float("inf")
    assert [op.process for op in loaded.operations] == ["p", "p", "q"]
    assert len({op.number for op in loaded.operations}) == 3, "operations from two files have the same number"
    check_revisions(loaded.operations).require_ok()
    check_config(loaded.operations).require_ok()
    recorder.close()
    other.close()


def test_a_file_that_is_not_a_history_is_rejected(tmp_path: Path) -> None:
    for text in ("no json", '{"line": "end", "number": 3}', '{"line": "what"}', "[]", '{"line": "begin", "number": 1}'):
        (tmp_path / "broken").write_text(f"{text}\n")
        with pytest.raises(HistoryError, match="line 1"):
            History.load(tmp_path / "broken")


def test_a_client_has_one_operation_at_a_time() -> None:
    recorder = History()
    first = recorder.begin(0, "a", "put", "k", value=1)
    with pytest.raises(HistoryError, match="already has an operation in flight"):
        recorder.begin(1, "a", "get", "k")
    recorder.ok(2, first, revision=3)
    with pytest.raises(HistoryError, match="has already ended"):
        recorder.ok(3, first, revision=3)
    second = recorder.begin(4, "a", "get", "k")
    with pytest.raises(HistoryError, match="cannot have returned"):
        recorder.ok(3, second, found=None)


def test_after_an_unknown_outcome_a_client_has_another_name() -> None:
    recorder = History()
    assert recorder.name_for("a") == "a"
    recorder.unknown(recorder.begin(0, "a", "put", "k", value=1))
    with pytest.raises(HistoryError, match="name_for"):
        recorder.begin(1, "a", "get", "k")
    assert recorder.name_for("a") == "a'1"
    recorder.unknown(recorder.begin(2, "a'1", "get", "k"))
    assert recorder.name_for("a") == "a'1", "an unanswered read cannot take effect later"
    recorder.unknown(recorder.begin(3, "a'1", "delete", "k"))
    assert recorder.name_for("a") == "a'2"
    assert recorder.name_for("b") == "b"


@pytest.mark.parametrize(
    ("kind", "asked"),
    [
        ("dance", {"key": "k"}),
        ("put", {"key": "k"}),
        ("get", {}),
        ("compare_and_set", {"key": "k", "value": 1}),
        ("transaction", {}),
        ("transaction", {"puts": {"k": 1}, "deletes": ["k"]}),
    ],
)
def test_invalid_operations_are_rejected(kind: str, asked: dict[str, Any]) -> None:
    recorder = History()
    with pytest.raises(HistoryError):
        recorder.begin(0, "a", kind, **asked)
    assert recorder.operations == []


def test_invalid_responses_are_rejected() -> None:
    recorder = History()
    get = recorder.begin(0, "a", "get", "k")
    put = recorder.begin(0, "b", "put", "k", value=1)
    compare = recorder.begin(0, "c", "compare_and_set", "k", value=1, revision=3)
    acquire = recorder.begin(0, "d", "acquire", "l")
    with pytest.raises(HistoryError, match="a successful read requires found="):
        recorder.ok(1, get)
    with pytest.raises(HistoryError, match="cannot have a conflict"):
        recorder.conflict(1, put)
    with pytest.raises(HistoryError, match="no condition on that key"):
        recorder.conflict(1, compare, key="x", found=None)
    with pytest.raises(HistoryError, match="requires a token"):
        recorder.ok(1, acquire)
    with pytest.raises(HistoryError, match="must not be negative"):
        recorder.ok(1, put, revision=-1)
    with pytest.raises(HistoryError, match="already in use"):
        recorder.watch(recorder.watch("w").name)


def test_many_threads_can_record_concurrently(tmp_path: Path) -> None:
    recorder = History(path=tmp_path / "through")

    def work(client: str) -> None:
        for number in range(200):
            operation = recorder.begin(number, client, "put", "k", value=f"{client} {number}")
            recorder.ok(number + 0.5, operation, revision=1)

    threads = [threading.Thread(target=work, args=(f"c{number}",)) for number in range(8)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    recorder.close()
    for operations in (recorder.operations, History.load(tmp_path / "through").operations):
        assert len(operations) == 1600
        assert len({operation.number for operation in operations}) == 1600
        assert all(operation.outcome == OK for operation in operations)


def test_different_values_are_distinguished() -> None:
    values: list[object] = [*VALUES, 1, 1.0, False, "1", [], {"a": 1, "b": 2}, "text\x00"]
    assert len({identity(value) for value in values}) == len(values)
    assert identity({"a": 1, "b": 2}) == identity({"b": 2, "a": 1})
    assert identity([1, 2]) != identity([2, 1])


# The checkers' reports.


def test_a_violation_raises_and_shows_the_operations() -> None:
    operations = history("a 0-1 put k 1 -> @5\na 2-3 put k 2 -> @6\nb 4-5 get k -> 1@5\nb 6-7 get x -> absent")
    with pytest.raises(HistoryViolation, match=r"(?s)stale read.*put k = 2 -> revision 6.*get k -> 1 at 5"):
        check_revisions(operations).require_ok()
    judgement = check_config(operations)
    with pytest.raises(HistoryViolation, match=r"(?s)not linearizable: k;.*put k = 2.*> \[4, 5\] b: get k -> 1 at 5"):
        judgement.require_ok()
    assert judgement.partition == ("k",), "the violation does not involve the other key"


def test_the_reported_window_omits_irrelevant_operations() -> None:
    lines = [f"a {2 * n}-{2 * n + 1} put k {n} -> @{n + 5}\nb {2 * n}-{2 * n + 1.5} get k -> {n}" for n in range(100)]
    operations = history("\n".join([*lines, "c 300-301 get k -> 98", "d 302-303 get k -> 99"]))
    judgement = check_config(operations)
    assert not judgement.ok
    assert len(judgement.window) == 3, f"two writes and a read are enough: {judgement}"
    assert judgement.stuck is judgement.window[-1]


def test_exceeding_the_step_limit_is_undecided_and_fails() -> None:
    lines = [f"c{n} 0-9 put k {n} ->" for n in range(12)]
    lines += ["r 10-11 get k -> 0", "r 12-13 get k -> 1"]
    judgement = check_config(history("\n".join(lines)), steps_max=1000)
    assert judgement.verdict == UNDECIDED
    assert not judgement.ok
    with pytest.raises(HistoryViolation, match="undecided: k"):
        judgement.require_ok()


def test_keys_are_checked_separately_unless_a_transaction_links_them() -> None:
    lines = "a 0-1 put x 1 -> @5\na 2-3 put y 1 -> @4\na 4-5 put z 1 -> @9"
    assert check_config(history(lines)).ok, "neither key alone shows that the order is wrong"
    tied = check_config(history(f"{lines}\nb 6-7 txn x=2 y=2 -> @10"))
    assert not tied.ok
    assert tied.partition == ("x", "y")


def test_a_write_that_changes_nothing_now_may_matter_later() -> None:
    """Both orders of the concurrent writes must be tried, although one of them writes the current value."""
    again = "a 0-1 put k 1 ->\nb 2-9 put k 1 ->\nc 3-9 put k 2 ->\nd 10-11 get k -> 1"
    assert check(history(again), RegisterModel()).ok
    assert check(history(again.replace("get k -> 1", "get k -> 2")), RegisterModel()).ok
    assert not check(history(again.replace("get k -> 1", "get k -> 3")), RegisterModel()).ok


def test_operations_of_two_recorders_are_not_confused() -> None:
    """Each recorder numbers its operations from 0."""
    one = history("a 0-1 put k 1 -> @5")
    other = history("b 2-3 put k 2 -> @6")
    reads = history("c 4-5 get k -> 2@6")
    assert [op.number for op in one + other + reads] == [0, 0, 0]
    assert check_revisions(one + other + reads).ok
    assert check_revisions(one + other + history("c 4-5 get k -> 1@5")).names == {STALE_READ}


def test_an_empty_history_is_accepted() -> None:
    assert check_config([]).ok
    assert check_config([]).checked == 0
    assert check_revisions([]).ok
    assert check_revisions([]).checked == 0


def test_models_reject_unsupported_operations() -> None:
    (put, compare, acquire) = history("a 0-1 put k 1 -> @5\nb 0-1 cas k 2 if 0 -> @5\nc 0-1 acquire k -> #1")
    with pytest.raises(ValueError, match="Not a lock operation"):
        LockModel().prepare(put)
    with pytest.raises(ValueError, match="no conditions"):
        RegisterModel().prepare(compare)
    with pytest.raises(ValueError, match="Not a register operation"):
        RegisterModel().prepare(acquire)
    with pytest.raises(ValueError, match="Not a config map operation"):
        ConfigModel(["k"]).prepare(acquire)


def test_an_unrecorded_value_differs_from_none() -> None:
    recorder = History()
    silent = recorder.begin(0, "a", "compare_and_set", "k", value=1, revision=3)
    recorder.conflict(1, silent)
    absent = recorder.begin(2, "a", "compare_and_set", "k", value=1, revision=3)
    recorder.conflict(3, absent, found=None)
    assert silent.found is UNSAID
    assert absent.found is None
    assert str(silent) == "[0, 1] a: compare_and_set k = 1 if k at 3 -> conflict"
    assert str(absent).endswith("-> conflict, k: absent")
