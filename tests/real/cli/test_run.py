"""Tests for the supervision of a command under a lock, against a scripted node: leases, signals and deadlines."""

import os
import signal
import subprocess
import sys
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from coord._backends.control.protocol import BadControlFrame, FrameReader
from coord._member.lease_file import LeaseFile, read_leases
from coord._platform.clock import clock
from coord.cli.locks.run import RestartBackoff
from real.cli.holding import Journal, ScriptedNode, is_gone, wait_until_gone
from support.command_line import Process, environment, error_line, run
from support.waiting import MAX_WAIT

#: A lease that does not expire during a test.
LONG = (500.0, 1000.0)
#: For a command that exits on SIGTERM. Even on a busy machine, it must start before SIGTERM and exit before SIGKILL.
GRACEFUL = (1.0, 20.0)
#: For a command that ignores SIGTERM. The test waits for this lease to end.
KILLED = (1.0, 3.0)


@pytest.fixture
def node(workdir: Path) -> Iterator[ScriptedNode]:
    made = ScriptedNode(workdir)
    yield made
    made.close()


@pytest.fixture
def journal(workdir: Path) -> Journal:
    return Journal(workdir / "journal")


class Started:
    """A `coord lock run` whose command has started."""

    def __init__(
        self, node: ScriptedNode, journal: Journal, command: list[str], *options: str, lease: tuple[float, float]
    ):
        self.process = Process("lock", "run", "x", *node.at, *options, "--", *command)
        node.accept()
        node.grant()
        node.lease(*lease)
        self.command = journal.wait_for("start").pid

    def exit_code(self, node: ScriptedNode) -> int:
        """Expect the release of the lock, check that the command has exited, and return the exit code."""
        assert node.receive() == ["release"]
        assert is_gone(self.command), "the lock was released while the command was running"
        node.done()
        return self.process.wait()


Start = Callable[..., Started]


@pytest.fixture
def start(node: ScriptedNode, journal: Journal) -> Iterator[Start]:
    started: list[Started] = []

    def begin(command: list[str], *options: str, lease: tuple[float, float] = LONG) -> Started:
        started.append(Started(node, journal, command, *options, lease=lease))
        return started[-1]

    yield begin
    for one in started:
        one.process.end(signal.SIGKILL)


def test_the_command_gets_the_grant_and_its_exit_code_is_returned(node: ScriptedNode) -> None:
    script = 'echo "$COORD_LOCK_NAME $COORD_LOCK_TOKEN $COORD_SEQUENCER"; exit 7'
    process = Process("lock", "run", "x", *node.at, "--", "sh", "-c", script)
    asked = node.accept()
    assert asked == {
        "kind": "lock",
        "name": "x",
        "shared": False,
        "permits": 1,
        "priority": 0,
        "lock_delay": None,
        "value": None,
        "wait": True,
        "timeout": None,
    }
    node.send("waiting", "'b'")
    node.grant(12)
    assert process.lines == []
    node.lease(*LONG)
    assert node.receive() == ["release"]
    node.done()
    assert process.wait() == 7
    assert process.lines == ["x 12 sequencer-12"]
    assert process.errors == ""


def test_arguments_after_the_separator_go_to_the_command(node: ScriptedNode) -> None:
    process = Process("lock", "run", *node.at, "x", "--timeout", "30", "--", "echo", "-o", "json", "--", "--shared")
    assert node.accept()["timeout"] == 30
    node.grant()
    node.lease(*LONG)
    assert node.receive() == ["release"]
    node.done()
    assert process.wait() == 0
    assert process.lines == ["-o json -- --shared"]


def test_a_killed_command_exits_with_128_plus_the_signal(node: ScriptedNode) -> None:
    process = Process("lock", "run", "x", *node.at, "--", "sh", "-c", "kill -KILL $$")
    node.accept()
    node.grant()
    node.lease(*LONG)
    assert node.receive() == ["release"]
    node.done()
    assert process.wait() == 128 + signal.SIGKILL


@pytest.mark.parametrize(("command", "code", "problem"), [("no-such-thing", 127, "not found"), ("/", 126, "cannot be")])
def test_a_command_that_cannot_be_run(workdir: Path, command: str, code: int, problem: str) -> None:
    assert problem in error_line(code, "lock", "run", "x", "-d", str(workdir), "--", command)
    assert problem in error_line(code, "run-if-leader", "-d", str(workdir), "--", command)


def test_a_command_that_fails_to_start_releases_the_lock(node: ScriptedNode, workdir: Path) -> None:
    path = workdir / "script"
    path.write_text("#!/no/such/interpreter\n")
    path.chmod(0o755)
    process = Process("lock", "run", "x", *node.at, "--", str(path))
    node.accept()
    node.grant()
    node.lease(*LONG)
    assert node.receive() == ["release"]
    node.done()
    assert process.wait() == 127
    assert "cannot be run" in process.errors


@pytest.mark.parametrize(("content", "code"), [(b'exit "$1"\n', 7), (b"\x7fELF\0\n", 126)], ids=["script", "binary"])
def test_only_a_script_runs_without_an_interpreter_line(
    node: ScriptedNode, workdir: Path, content: bytes, code: int
) -> None:
    path = workdir / "script"
    path.write_bytes(content)
    path.chmod(0o755)
    process = Process("lock", "run", "x", *node.at, "--", str(path), "7")
    node.accept()
    node.grant()
    node.lease(*LONG)
    assert node.receive() == ["release"]
    node.done()
    assert process.wait() == code


@pytest.mark.parametrize("ending", ["exit", "second signal", "lock lost", "coord killed"])
def test_the_grace_period_covers_the_program_of_a_script(
    node: ScriptedNode, journal: Journal, start: Start, ending: str
) -> None:
    started = start(["sh", "-c", '"$@"; true', "sh", *journal.command(-1)], "--term-grace", "500")
    shell = os.getpgid(started.command)
    started.process.process.send_signal(signal.SIGTERM)
    wait_until_gone(shell)
    journal.wait_for("alive", len(journal.records()) + 20)
    if ending == "exit":
        os.kill(started.command, signal.SIGKILL)
        assert started.exit_code(node) == 128 + signal.SIGTERM
    elif ending == "lock lost":
        node.send("lost", "the session has expired")
    else:
        started.process.process.send_signal(signal.SIGTERM if ending == "second signal" else signal.SIGKILL)
    wait_until_gone(started.command)


def test_sigterm_in_jeopardy_and_sigkill_before_the_lease_ends(
    node: ScriptedNode, journal: Journal, start: Start
) -> None:
    started = start(journal.command(-1), lease=KILLED)
    assert started.exit_code(node) == 128 + signal.SIGKILL
    term = journal.wait_for("term")
    assert node.jeopardy_at <= term.at < journal.last().at < node.ends_at
    assert "lock 'x' was at risk of being lost, so the command was terminated: the lease was not renewed in time" in (
        started.process.errors
    )


@pytest.mark.parametrize(("exits", "code"), [(3, 3), (0, 1)])
def test_a_command_terminated_in_jeopardy_never_counts_as_a_success(
    node: ScriptedNode, journal: Journal, start: Start, exits: int, code: int
) -> None:
    started = start(journal.command(exits), lease=GRACEFUL)
    assert started.exit_code(node) == code
    assert journal.last().what == "term"


def test_a_renewed_lease_keeps_the_command_running(node: ScriptedNode, journal: Journal, start: Start) -> None:
    started = start(journal.command(0), lease=(2.0, 3.0))
    first_end = node.ends_at
    node.lease(*LONG)
    while journal.last().at < first_end:
        journal.wait_for("alive", len(journal.records()))
    started.process.process.send_signal(signal.SIGTERM)
    assert started.exit_code(node) == 0


def test_a_lease_that_recovers_too_late_changes_nothing(node: ScriptedNode, journal: Journal, start: Start) -> None:
    started = start(journal.command(-1), "--term-grace", "0.3", lease=KILLED)
    jeopardy_at = node.jeopardy_at
    assert journal.wait_for("term").at >= jeopardy_at
    node.lease(*LONG)
    assert started.exit_code(node) == 128 + signal.SIGKILL
    assert len([record for record in journal.records() if record.what == "term"]) == 1


def test_a_lost_hold_kills_the_command_immediately(node: ScriptedNode, journal: Journal, start: Start) -> None:
    started = start(journal.command(-1))
    node.send("lost", "superseded")
    node.done()
    assert started.process.wait() == 128 + signal.SIGKILL
    assert is_gone(started.command)
    assert "superseded" in started.process.errors


def test_a_stopping_node_terminates_the_command_first(node: ScriptedNode, journal: Journal, start: Start) -> None:
    started = start(journal.command(4))
    node.send("ending", "the member is being stopped")
    assert started.exit_code(node) == 4
    assert journal.last().what == "term"


def test_the_command_keeps_its_lease_after_a_disconnect(node: ScriptedNode, journal: Journal, start: Start) -> None:
    started = start(journal.command(3), lease=GRACEFUL)
    node.hang_up()
    assert started.process.wait() == 3
    assert node.jeopardy_at <= journal.wait_for("term").at < node.ends_at


def test_a_command_that_finishes_within_its_lease_succeeds_after_a_disconnect(
    node: ScriptedNode, workdir: Path
) -> None:
    fifo = workdir / "fifo"
    os.mkfifo(fifo)
    process = Process("lock", "run", "x", *node.at, "--", "sh", "-c", f"echo begun; cat {fifo}")
    node.accept()
    node.grant()
    node.lease(*LONG)
    process.wait_for("begun")
    node.hang_up()
    fifo.write_text("")
    assert process.wait() == 0
    assert process.errors == ""


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT, signal.SIGHUP])
def test_a_signal_terminates_the_command_before_the_release(
    node: ScriptedNode, journal: Journal, start: Start, number: int
) -> None:
    started = start(journal.command(5))
    started.process.process.send_signal(number)
    assert started.exit_code(node) == 5
    assert journal.last().what == "term"
    assert started.process.errors == ""


def test_a_second_signal_kills_the_command(node: ScriptedNode, journal: Journal, start: Start) -> None:
    started = start(journal.command(-1), "--term-grace", "1000")
    started.process.process.send_signal(signal.SIGTERM)
    journal.wait_for("term")
    started.process.process.send_signal(signal.SIGTERM)
    assert started.exit_code(node) == 128 + signal.SIGKILL


def test_the_grace_never_goes_beyond_the_lease(node: ScriptedNode, journal: Journal, start: Start) -> None:
    started = start(journal.command(-1), "--term-grace", "1000", lease=KILLED)
    started.process.process.send_signal(signal.SIGTERM)
    assert started.exit_code(node) == 128 + signal.SIGKILL
    assert journal.last().at < node.ends_at


def test_a_signal_cancels_the_wait(node: ScriptedNode) -> None:
    process = Process("lock", "run", "x", *node.at, "--", "true")
    node.accept()
    node.send("waiting", "'b'")
    process.process.send_signal(signal.SIGINT)
    assert node.receive() == ["release"]
    node.done()
    assert process.wait() == 128 + signal.SIGINT


def test_ctrl_z_pauses_neither_the_supervisor_nor_the_command(
    node: ScriptedNode, journal: Journal, start: Start
) -> None:
    started = start(journal.command(-1), lease=KILLED)
    started.process.process.send_signal(signal.SIGTSTP)
    assert started.exit_code(node) == 128 + signal.SIGKILL
    assert journal.last().at < node.ends_at


#: Runs the journal's program as the child of a shell, and so as a grandchild of the supervisor.
NESTED = ["sh", "-c", '"$@" & wait', "sh"]


def test_sigkill_also_kills_the_process_group(node: ScriptedNode, journal: Journal, start: Start) -> None:
    started = start([*NESTED, *journal.command(-1)])
    assert started.process.end(signal.SIGKILL) == -signal.SIGKILL
    wait_until_gone(started.command)
    assert node.receive() is None


@pytest.mark.skipif(not sys.platform.startswith("linux"), reason="the kernel of Linux does it")
def test_the_command_dies_even_if_the_watchdog_is_killed_too(
    node: ScriptedNode, journal: Journal, start: Start
) -> None:
    started = start(journal.command(-1))
    ours = started.process.process.pid
    children = Path(f"/proc/{ours}/task/{ours}/children").read_text().split()
    (guard,) = (int(pid) for pid in children if int(pid) != started.command)
    os.kill(guard, signal.SIGKILL)
    started.process.end(signal.SIGKILL)
    wait_until_gone(started.command)


def test_the_command_does_not_outlive_the_lease_of_a_paused_supervisor(
    node: ScriptedNode, journal: Journal, start: Start
) -> None:
    started = start([*NESTED, *journal.command(-1)], lease=KILLED)
    started.process.process.send_signal(signal.SIGSTOP)
    wait_until_gone(started.command)
    assert journal.last().at < node.ends_at
    started.process.process.send_signal(signal.SIGCONT)
    assert started.exit_code(node) == 128 + signal.SIGKILL
    assert "was at risk" in started.process.errors


def test_the_command_has_a_deadline_even_if_the_supervisor_does_nothing_after_the_start() -> None:
    program = """
import time
from coord._platform.clock import clock
from coord.cli.locks.child import Child

child = Child(["sleep", "60"], {}, clock() + 0.1)
while (code := child.ended()) is None:
    time.sleep(0.01)
print(code)
"""
    printed = subprocess.check_output([sys.executable, "-c", program], env=environment(), timeout=2 * MAX_WAIT)
    assert int(printed) == 128 + signal.SIGKILL


def test_background_processes_end_with_the_command(
    node: ScriptedNode, journal: Journal, start: Start, workdir: Path
) -> None:
    fifo = workdir / "fifo"
    os.mkfifo(fifo)
    started = start(["sh", "-c", f'"$@" & cat {fifo}; exit 6', "sh", *journal.command(-1)])
    fifo.write_text("")
    assert node.receive() == ["release"]
    wait_until_gone(started.command)
    node.done()
    assert started.process.wait() == 6


def test_a_closed_stderr_does_not_end_the_supervisor(node: ScriptedNode, journal: Journal) -> None:
    process = subprocess.Popen(
        [sys.executable, "-m", "coord.cli", "run-if-leader", *node.at, "--", *journal.command(0)],
        stdin=subprocess.DEVNULL,
        stderr=subprocess.PIPE,
        env=environment(),
        cwd="/",
    )
    try:
        assert process.stderr is not None
        process.stderr.close()
        node.accept()
        node.grant()
        node.lease(*LONG)
        journal.wait_for("alive", 10)
        process.send_signal(signal.SIGTERM)
        assert node.receive() == ["release"]
        node.done()
        assert process.wait(MAX_WAIT) == 0
    finally:
        process.kill()
        process.wait()
    assert journal.last().what == "term"


def test_a_blocked_stderr_does_not_delay_the_kill(node: ScriptedNode, journal: Journal) -> None:
    read, write = os.pipe()
    os.set_blocking(write, False)
    try:
        while os.write(write, b"x" * 4096):
            pass
    except BlockingIOError:
        os.set_blocking(write, True)
    process = subprocess.Popen(
        [sys.executable, "-m", "coord.cli", "run-if-leader", *node.at, "--", *journal.command(-1)],
        stdin=subprocess.DEVNULL,
        stderr=write,
        env=environment(),
        cwd="/",
    )
    try:
        node.accept()
        node.grant()
        node.lease(*KILLED)
        assert node.receive() == ["release"]
        assert journal.last().at < node.ends_at
        process.send_signal(signal.SIGTERM)
        node.done()
        assert process.wait(MAX_WAIT) == 0
    finally:
        process.kill()
        process.wait()
        os.close(read)
        os.close(write)


def test_a_node_that_does_not_answer_in_time(node: ScriptedNode) -> None:
    process = Process("lock", "run", "x", *node.at, "--timeout", "0", "--", "true")
    node.accept()
    assert process.wait() == 5
    assert "is not responding" in process.errors


@pytest.mark.parametrize("item", [["held"], ["held", "x", "y"], ["lease", 1], ["news"], "text", 7, [], [[]]])
def test_malformed_hold_messages_are_errors(node: ScriptedNode, item: object) -> None:
    def answer() -> None:
        node.accept()
        node.send_raw(item)

    with ThreadPoolExecutor(1) as pool:
        answered = pool.submit(answer)
        assert "unknown format" in error_line(1, "lock", "run", "x", *node.at, "--", "true")
        answered.result(MAX_WAIT)


# The frame reader, the restart backoff and the lease file.


def test_frames_in_pieces() -> None:
    reader = FrameReader()
    data = b"\0\0\0\1\x01" + b"\0\0\0\2\x91\x02" + b"\0\0"
    found = [frame for byte in data for frame in reader.feed(bytes([byte]))]
    assert found == [1, [2]]
    assert reader.partial
    assert FrameReader().feed(data) == [1, [2]]


@pytest.mark.parametrize("data", [b"\0\0\0\0", b"\xff\xff\xff\xff", b"\0\0\0\1\xc1", b"\0\0\0\2\1\1"])
def test_malformed_frames_are_rejected(data: bytes) -> None:
    with pytest.raises(BadControlFrame):
        FrameReader().feed(data)


def test_the_restart_backoff_doubles_until_it_is_reset() -> None:
    pauses = RestartBackoff(1.0, 5.0)
    assert [pauses.next() for _ in range(5)] == [1.0, 2.0, 4.0, 5.0, 5.0]
    pauses.reset()
    assert pauses.next() == 1.0


def test_promised_leases_survive_a_restart(workdir: Path) -> None:
    nothing, now = (0.0, 0.0), clock()
    assert read_leases(str(workdir)) == nothing
    promises = LeaseFile(str(workdir))
    assert read_leases(str(workdir)) == nothing
    promises.write(now + 200.0, now + 100.0)
    assert read_leases(str(workdir)) == pytest.approx((now + 200.0, now + 100.0))
    promises.write(now + 200.0, now - 1.0)
    assert read_leases(str(workdir)) == pytest.approx((now + 200.0, 0.0))
    # No lease lasts this long, so the value is ignored.
    promises.write(now + 1000.0, 0.0)
    assert read_leases(str(workdir)) == nothing
    promises.write(now - 1.0, 0.0)
    assert read_leases(str(workdir)) == nothing
    promises.write(now + 200.0, now + 100.0)
    promises.close()
    # A later process cannot shorten a stored lease.
    LeaseFile(str(workdir)).write(0.0, now + 150.0)
    assert read_leases(str(workdir)) == pytest.approx((now + 200.0, now + 150.0))
    path = workdir / "control.leases"
    path.write_text("another-boot " + path.read_text().partition(" ")[2])
    assert read_leases(str(workdir)) == nothing
    for text in ("", "x", "a b c", "\0" * 128, "- nan nan"):
        path.write_text(text)
        assert read_leases(str(workdir)) == nothing


def test_the_help_mentions_the_linux_only_guarantee() -> None:
    for command in (("lock", "run"), ("run-if-leader",)):
        text = " ".join(run(*command, "--help").stdout.split())
        assert "On Linux, the kernel also kills the command" in text
        assert "Ctrl-C" in text


#: Leaves a zombie in its process group. The zombie's parent moves to another group, and prints its own id.
NEVER_REAPS = """
import os, time
if not os.fork():
    if not os.fork():
        os._exit(0)
    os.setpgid(0, 0)
    print("parent", os.getpid(), flush=True)
time.sleep(600)
"""


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux shows zombies in /proc")
def test_a_zombie_does_not_use_up_the_grace_period(node: ScriptedNode) -> None:
    process = Process("lock", "run", "x", "--term-grace", "500", *node.at, "--", sys.executable, "-c", NEVER_REAPS)
    node.accept()
    node.grant()
    node.lease(*LONG)
    process.wait_for("parent")
    try:
        process.process.send_signal(signal.SIGTERM)
        assert node.receive() == ["release"]
    finally:
        os.kill(int(process.lines[0].split()[1]), signal.SIGKILL)
    node.done()
    assert process.wait() == 128 + signal.SIGTERM
