"""Logging never blocks on a handler, and every dropped message is counted."""

import logging
import threading
from collections.abc import Iterator

import pytest

import coord
from coord._logs import logs
from coord._logs.logs import REPEATS_MAX, WAITING_MAX, Log
from support.waiting import MAX_WAIT, until


class Slow(logging.Handler):
    """Blocks until `gate` is set."""

    def __init__(self) -> None:
        super().__init__()
        self.messages: list[str] = []
        self.records: list[logging.LogRecord] = []
        self.gate = threading.Event()
        self.entered = threading.Event()

    def emit(self, record: logging.LogRecord) -> None:
        self.entered.set()
        assert self.gate.wait(MAX_WAIT)
        self.messages.append(record.getMessage())
        self.records.append(record)


@pytest.fixture
def handler() -> Iterator[Slow]:
    handler = Slow()
    logger = logging.getLogger("coord")
    logger.addHandler(handler)
    yield handler
    handler.gate.set()
    logs.flush(MAX_WAIT)
    logger.removeHandler(handler)


def test_logging_does_not_wait_for_a_blocked_handler(handler: Slow) -> None:
    log = Log("coord.test")
    log.warning("first")
    assert handler.entered.wait(MAX_WAIT)
    for number in range(10):
        log.warning("number %d", number)
    assert handler.messages == []
    handler.gate.set()
    logs.flush(MAX_WAIT)
    assert handler.messages == ["first", *(f"number {number}" for number in range(10))]
    assert not any(thread.name == "coord-log" for thread in threading.enumerate())


def test_excess_messages_are_dropped_and_counted(handler: Slow) -> None:
    log = Log("coord.test")
    log.warning("first")
    assert handler.entered.wait(MAX_WAIT)
    for number in range(WAITING_MAX + 7):
        log.error("number %d", number)
    handler.gate.set()
    logs.flush(MAX_WAIT)
    assert len(handler.messages) == WAITING_MAX + 2
    assert "7 messages were dropped because a log handler was too slow." in handler.messages


def test_a_record_has_its_origin_and_exception(handler: Slow) -> None:
    handler.gate.set()
    try:
        raise ValueError("wrong")
    except ValueError:
        Log("coord.test").exception("it failed: %s", 7)
    logs.flush(MAX_WAIT)
    (record,) = handler.records
    assert (record.name, record.levelname, record.getMessage()) == ("coord.test", "ERROR", "it failed: 7")
    assert record.filename == "test_logs.py" and record.funcName.startswith("test_a_record")
    assert record.exc_info and str(record.exc_info[1]) == "wrong"


def test_a_record_has_structured_fields(handler: Slow) -> None:
    handler.gate.set()
    Log("coord.test").warning("%s: hears %s", "a", "b", peer="b")
    logs.flush(MAX_WAIT)
    (record,) = handler.records
    assert (vars(record)["node"], vars(record)["peer"]) == ("a", "b")


def test_leader_session_and_lock_changes_are_logged_with_reasons(
    handler: Slow, caplog: pytest.LogCaptureFixture
) -> None:
    handler.gate.set()
    caplog.set_level(logging.DEBUG, "coord")
    with coord.Node("a", registry=None) as node:
        hold = node.lock("nightly").acquire()
        token = hold.token if hold is not None else 0
    logs.flush(MAX_WAIT)

    def said(logger: str, *names: str) -> list[list[object]]:
        records = [vars(record) for record in handler.records if record.name == logger]
        return [[fields[name] for name in names] for fields in records if fields.keys() >= {*names}]

    assert said("coord.raft", "node", "leader", "term", "reason") == [["a", "a", 1, ""]]
    assert said("coord.session", "node", "state", "reason") == [["a", "VALID", ""], ["a", "EXPIRED", "closed"]]
    assert said("coord.locks", "node", "lock", "token", "reason") == [["a", "nightly", token, "closed"]]


def test_repeated_messages_are_suppressed_and_counted(handler: Slow, monkeypatch: pytest.MonkeyPatch) -> None:
    handler.gate.set()
    monkeypatch.setattr(logs, "REPEAT_SECONDS", 1e9)
    log = Log("coord.test")
    for number in range(REPEATS_MAX + 7):
        log.warning("%s: late by %.1f s", "left out", number / 10)
        log.warning("number %d", number)
    logs.flush(MAX_WAIT)
    late = [f"left out: late by {number / 10} s" for number in range(REPEATS_MAX)]
    assert [text for text in handler.messages if "late" in text] == late
    assert len(handler.messages) == REPEATS_MAX + REPEATS_MAX + 7, "distinct messages were suppressed"
    monkeypatch.setattr(logs, "REPEAT_SECONDS", 0.0)  # ends the suppression period
    log.warning("%s: late by %.1f s", "left out", 9.0)
    logs.flush(MAX_WAIT)
    assert handler.messages[-1] == "left out: late by 9.0 s (7 similar messages suppressed)"


def test_messages_below_the_level_reach_no_handler(handler: Slow) -> None:
    logging.getLogger("coord.test").setLevel(logging.ERROR)
    Log("coord.test").warning("unheard")
    assert not handler.entered.is_set()
    logging.getLogger("coord.test").setLevel(logging.NOTSET)


def test_control_characters_are_escaped(handler: Slow) -> None:
    handler.gate.set()
    log = Log("coord.test")
    log.warning("lock %s is lost", "a\nERROR forged\x1b[2J")
    log.warning("lock %s is lost", "plain")
    try:
        raise ValueError("\x1b[2J")
    except ValueError:
        log.exception("the job failed")
    logs.flush(MAX_WAIT)
    forged, plain, failure = handler.records
    assert forged.getMessage() == "lock a\\nERROR forged\\x1b[2J is lost"
    assert plain.msg == "lock %s is lost"
    assert handler.format(failure).endswith("\nValueError: \\x1b[2J")


def test_the_exception_of_a_watch_callback_is_escaped(caplog: pytest.LogCaptureFixture) -> None:
    def callback(event: coord.Event) -> None:
        raise ValueError(event.value)

    with coord.Node(registry=None) as node, node.config.watch("k", callback=callback):
        node.config["k"] = "\x1b[2J"
        until(lambda: "ValueError: " in caplog.text, "the exception is logged")
    assert "ValueError: \\x1b[2J" in caplog.text
