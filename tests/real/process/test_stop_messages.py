"""The log of a stop shows which code still runs, and for how long it was awaited."""

import asyncio
import logging
import re
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

import coord
import coord.aio
from coord._client.stop_state import StopPhase
from coord._extensions.jobs.recorder import RunRecorder
from coord._features.calls.caller import caller_of
from coord._features.stacks import stack_of
from coord._features.stopping import procedure
from coord._logs import logs
from support.node_group import STEADY
from support.waiting import MAX_WAIT


def messages(caplog, part: str) -> list[str]:
    logs.flush(MAX_WAIT)
    return [message for message in caplog.messages if part in message]


def test_a_stack_keeps_its_lines_and_escapes_the_applications_text(caplog) -> None:
    started = threading.Event()
    may_end = threading.Event()
    scope = {"started": started, "may_end": may_end}
    source = f"def build(leadership):\n    started.set()\n    may_end.wait({MAX_WAIT})"
    exec(compile(source, "app\nERROR forged\x1b.py", "exec"), scope)
    with coord.Node(registry=None, options=STEADY) as node:
        election = node.election("job", stop_timeout=0.1)
        election.on_elected(scope["build"])
        election.volunteer()
        assert started.wait(MAX_WAIT)
        assert not election.resign()
        may_end.set()
    lines = messages(caplog, "did not stop")[0].splitlines()
    assert lines[1] == "Stack (most recent call last):"
    assert lines[2].startswith(r'  File "app\nERROR forged\x1b.py", line')
    assert all(line.startswith("  ") for line in lines[2:])


def test_a_record_with_a_stack_keeps_its_template_and_the_application_s_attribute(caplog) -> None:
    previous = logging.getLogRecordFactory()

    def factory(*arguments, **keywords):
        record = previous(*arguments, **keywords)
        record.stack = "production"
        return record

    logging.setLogRecordFactory(factory)
    try:
        logs.Log("coord.jobs").error("Job %s hangs.", "export", stack="first\nsecond\n")
        logs.Log("coord.jobs").error("Job %s hangs.", "a\nb", stack="first\n")
        logs.Log("coord.jobs").error("Job %s hangs.", "plain")
        found = messages(caplog, "hangs")
    finally:
        logging.setLogRecordFactory(previous)
    assert found == ["Job export hangs.\nfirst\nsecond", "Job a\\nb hangs.\nfirst", "Job plain hangs."]
    assert any(record.msg == "Job %s hangs.\n%s" and record.stack == "production" for record in caplog.records)


def test_a_stack_hides_the_passwords_in_its_source_lines() -> None:
    stack = stack_of(threading.get_ident(), None) if "postgresql://app:hunter2@db/shop" else ""
    assert "postgresql://app:" in stack
    assert "hunter2" not in stack


def test_a_stack_shows_the_task_that_blocks_the_event_loop(caplog) -> None:
    async def main() -> None:
        async with coord.aio.Node(registry=None, options=STEADY) as node:
            started = asyncio.Event()
            election = node.election("job", stop_timeout=0.1)

            @election.on_elected
            async def innocent() -> None:
                started.set()
                await asyncio.Event().wait()

            def blocking_request() -> None:
                with ThreadPoolExecutor() as pool:
                    assert not pool.submit(election.sync.resign).result()

            election.volunteer()
            await started.wait()
            blocking_request()

    asyncio.run(main())
    own, _, other = messages(caplog, "did not stop")[0].partition("may be blocking it.\n")
    assert "in innocent\n" in own and "in blocking_request\n" in other


def test_each_step_of_an_exit_logs_the_whole_wait(caplog) -> None:
    started = threading.Barrier(3)
    may_end = threading.Event()

    def work() -> None:
        started.wait(MAX_WAIT)
        may_end.wait(MAX_WAIT)

    with coord.Node(registry=None, options=STEADY) as node, ThreadPoolExecutor() as pool:
        node.on_leader(lambda leadership: work())
        pool.submit(node.once("export", key="today")(work))
        started.wait(MAX_WAIT)
        procedure.advance([caller_of(node)], StopPhase.DRAINING, 0.6)
        procedure.advance([caller_of(node)], StopPhase.FINISHING, 0.1)
        may_end.set()
    for part in ("did not stop within", "did not finish within"):
        assert float(re.search(r"within ([\d.]+) s", messages(caplog, part)[-1])[1]) >= 0.6


@pytest.mark.parametrize("step", ["begin", "end"])
def test_a_job_that_only_waits_for_the_group_is_not_called_running(caplog, monkeypatch, step) -> None:
    is_waiting = threading.Event()
    may_record = threading.Event()
    record = getattr(RunRecorder, step)

    def delayed(*arguments):
        is_waiting.set()
        may_record.wait(MAX_WAIT)
        return record(*arguments)

    monkeypatch.setattr(RunRecorder, step, delayed)
    with coord.Node(registry=None, options=STEADY) as node, ThreadPoolExecutor() as pool:
        pool.submit(node.once("export", key="today")(lambda: None))
        assert is_waiting.wait(MAX_WAIT)
        procedure.advance([caller_of(node)], StopPhase.DRAINING, 0.1)
        procedure.advance([caller_of(node)], StopPhase.FINISHING, 0.1)
        may_record.set()
    assert len(messages(caplog, "whose functions are not running: export")) == 2
    assert len(messages(caplog, "To wait longer")) == 2, "the group is available, so no outage is to blame"
    assert not messages(caplog, "still running") and not messages(caplog, "did not finish")
