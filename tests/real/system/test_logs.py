"""Who logs never waits for a handler, and nothing said is lost but what is counted as dropped."""

from __future__ import annotations

import logging
import threading
import time
from collections.abc import Iterator

import pytest

import coord
from coord.system import logs
from coord.system.logs import REPEATS_MAX, WAITING_MAX, Log
from support.waiting import MAX_WAIT


class Slow(logging.Handler):
    """Takes nothing until it is let go."""

    def __init__(self) -> None:
        super().__init__()
        self.said: list[str] = []
        self.records: list[logging.LogRecord] = []
        self.gate = threading.Event()
        self.entered = threading.Event()

    def emit(self, record: logging.LogRecord) -> None:
        self.entered.set()
        assert self.gate.wait(MAX_WAIT)
        self.said.append(record.getMessage())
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


def test_nobody_waits_for_a_blocked_handler(handler: Slow) -> None:
    log = Log("coord.test")
    log.warning("first")
    assert handler.entered.wait(MAX_WAIT)
    for number in range(10):
        log.warning("number %d", number)
    assert handler.said == []
    handler.gate.set()
    logs.flush(MAX_WAIT)
    assert handler.said == ["first", *(f"number {number}" for number in range(10))]
    assert not any(thread.name == "coord-log" for thread in threading.enumerate())


def test_what_is_too_much_is_dropped_and_counted(handler: Slow) -> None:
    log = Log("coord.test")
    log.warning("first")
    assert handler.entered.wait(MAX_WAIT)
    for number in range(WAITING_MAX + 7):
        log.error("number %d", number)
    handler.gate.set()
    logs.flush(MAX_WAIT)
    assert len(handler.said) == WAITING_MAX + 2
    assert "7 messages were dropped because a log handler was too slow." in handler.said


def test_a_record_tells_where_it_was_said_and_what_was_raised(handler: Slow) -> None:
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


def test_a_record_has_fields_for_handlers_that_write_more_than_the_message(handler: Slow) -> None:
    handler.gate.set()
    Log("coord.test").warning("%s: hears %s", "a", "b", peer="b")
    logs.flush(MAX_WAIT)
    (record,) = handler.records
    assert (vars(record)["node"], vars(record)["peer"]) == ("a", "b")


def test_an_operator_reads_who_leads_and_what_was_lost_and_why(handler: Slow, caplog: pytest.LogCaptureFixture) -> None:
    handler.gate.set()
    caplog.set_level(logging.INFO, "coord")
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


def test_what_is_said_again_and_again_is_left_out_and_counted(handler: Slow, monkeypatch: pytest.MonkeyPatch) -> None:
    handler.gate.set()
    monkeypatch.setattr(logs, "REPEAT_SECONDS", 1e9)
    log = Log("coord.test")
    for number in range(REPEATS_MAX + 7):
        log.warning("%s: late by %.1f s", "left out", number / 10)
        log.warning("number %d", number)
    logs.flush(MAX_WAIT)
    late = [f"left out: late by {number / 10} s" for number in range(REPEATS_MAX)]
    assert [text for text in handler.said if "late" in text] == late
    assert len(handler.said) == REPEATS_MAX + REPEATS_MAX + 7, "numbers that differ say something else"
    monkeypatch.setattr(logs, "REPEAT_SECONDS", 0.0)  # the time is over
    log.warning("%s: late by %.1f s", "left out", 9.0)
    logs.flush(MAX_WAIT)
    assert handler.said[-1] == "left out: late by 9.0 s (7 similar messages suppressed)"


def test_what_is_below_the_level_costs_nothing(handler: Slow) -> None:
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
        deadline = time.monotonic() + MAX_WAIT
        while "ValueError: " not in caplog.text:
            assert time.monotonic() < deadline
            time.sleep(0.01)
    assert "ValueError: \\x1b[2J" in caplog.text
