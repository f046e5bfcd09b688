"""Tests for `coord demo`: a complete run, a planted fault, and interruptions."""

import os
import re
import select
import signal
import socket
import sys
from pathlib import Path
from types import SimpleNamespace

import pytest

from coord._backends.control.errors import CommandError
from coord._settings import variables
from coord.cli.demo.command import demo
from coord.cli.demo.journal import Reader, Writer
from coord.cli.demo.processes import Workers, worker_environment
from coord.cli.demo.story import LIMIT_SECONDS, Story
from real.cli.examples import matches_page
from real.cli.terminal import CTRL_C, StartTerminal
from support.command_line import Process, environment
from support.exposition import fetch
from support.waiting import until

#: The expected output.
TRANSCRIPT = Path(__file__).with_name("demo_output.txt").read_text(encoding="utf-8")
#: Shortens the pauses that let a viewer follow the demo. Its steps stay the same.
SHORT_PAUSES = """
import sys
from coord.cli import main
from coord.cli.demo import story
story._PAUSE_SECONDS = 0.1
sys.exit(main.main())
"""
#: A `sitecustomize` module that makes the workers read an outdated number.
STALE_READS = """
from coord import ConfigMap
get = ConfigMap.get
ConfigMap.get = lambda self, key, default=None: min(get(self, key, default), 2)
"""


def as_example(transcript: str) -> str:
    return f"```console\n$ coord demo\n{transcript}```\n"


def with_any_worker(text: str) -> str:
    """Replace the workers' names, because any of them may be elected, and remove the padding of the times."""
    return re.sub(r"\b[abc]\b", "x", re.sub(r"(?m)^ +", "", text))


def test_a_complete_run_that_ignores_the_environment(workdir: Path, tmp_path: Path) -> None:
    """The variables name a listener and a directory, which must stay untouched."""
    (config := tmp_path / "coord.toml").write_text(f'data_dir = "{tmp_path}/data"')
    with socket.create_server(("127.0.0.1", 0)) as listener:
        address = f"127.0.0.1:{listener.getsockname()[1]}"
        demo = Process(
            "demo",
            TMPDIR=str(workdir),
            COORD_ENDPOINTS=f"tcp://{address}",
            COORD_CONFIG=str(config),
            COORD_DATA_DIR=str(tmp_path / "data"),
            COORD_DATADIR="misspelled",
            COORD_SERVE="0",
            PROMETHEUS_MULTIPROC_DIR=str(tmp_path),
            http_proxy=f"http://{address}",
            no_proxy="",
        )
        for step in ("is elected leader", "killed the leader", "with its existing data directory", "checked"):
            demo.wait_for(step)
        assert demo.wait() == 0, demo.errors
        assert select.select([listener], [], [], 0)[0] == []
    assert list(tmp_path.iterdir()) == [config]
    assert list(workdir.iterdir()) == []
    assert demo.errors == ""
    text = "\n".join(demo.lines) + "\n"
    assert "\x1b" not in text
    assert matches_page("coord demo", with_any_worker(text), with_any_worker(as_example(TRANSCRIPT))), text
    killed, token = re.search(r"killed the leader, (.), .* token (\d+)", text).groups()
    after = text.partition("killed the leader")[2]
    assert re.search(r"(.) is elected leader", after)[1] != killed
    assert int(re.search(r"has the lock with token (\d+)", after)[1]) > int(token)
    assert f"restarted {killed}" in after


def test_workers_inherit_no_setting(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    names = [*map(variables.name_of, variables.NAMES), "PROMETHEUS_MULTIPROC_DIR", "prometheus_multiproc_dir"]
    for name in (*names, "UNRELATED"):
        monkeypatch.setenv(name, "1")
    assert worker_environment(tmp_path).keys() & {*names, "UNRELATED"} == {"UNRELATED"}


def test_a_relative_pythonpath_keeps_its_meaning(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("PYTHONPATH", "deps")
    assert str(tmp_path / "deps") in worker_environment(tmp_path / "demo")["PYTHONPATH"].split(os.pathsep)


def test_the_signal_handlers_of_the_caller_are_restored(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Story, "run", lambda story, keep: True)
    handlers = {number: signal.getsignal(number) for number in (signal.SIGINT, signal.SIGTERM)}
    assert demo(SimpleNamespace(keep=False)) == 0
    assert {number: signal.getsignal(number) for number in handlers} == handlers


def test_workers_import_nothing_from_the_current_directory(
    workdir: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "coord.py").write_text("raise SystemExit('imported from the current directory')")
    monkeypatch.chdir(tmp_path)
    (directory := workdir / "demo").mkdir()
    workers = Workers(directory)
    workers.start("a")
    try:
        until(workers.new_entries, "the worker has started")
    finally:
        workers.end()


@pytest.mark.slow
def test_a_planted_fault_gives_a_nonzero_exit_code(workdir: Path, tmp_path: Path, terminal: StartTerminal) -> None:
    (tmp_path / "sitecustomize.py").write_text(STALE_READS)
    path = os.pathsep.join([str(tmp_path), environment()["PYTHONPATH"]])
    demo = terminal("demo", program=(sys.executable, "-c", SHORT_PAUSES), TMPDIR=str(workdir), PYTHONPATH=path)
    for step in ("is elected leader", "killed the leader", "checked"):
        demo.wait_until(lambda shown, step=step: step in shown)
    assert demo.wait() == 1, demo.shown
    assert "Invoice number 3 was used" in demo.shown
    assert "no number was repeated" not in demo.shown
    assert list(workdir.iterdir()) == []


@pytest.mark.slow
def test_keep_runs_until_ctrl_c_despite_a_long_tmpdir(workdir: Path, terminal: StartTerminal) -> None:
    (long := workdir / ("x" * 100)).mkdir()
    demo = terminal("demo", "--keep", program=(sys.executable, "-c", SHORT_PAUSES), TMPDIR=str(long))
    for step in ("is elected leader", "killed the leader", "running until Ctrl-C"):
        demo.wait_until(lambda shown, step=step: step in shown)
    addresses = re.findall(r"metrics at (\S+) and the status page at (\S+)", demo.shown)
    assert len(addresses) == 3
    for metrics, dashboard in addresses:
        until(lambda url=metrics: "coord_election_has_leader" in fetch(url), "the metrics are served")
        until(lambda url=dashboard: "<html" in fetch(url), "the dashboard is served")
    demo.press(CTRL_C)
    assert demo.wait() == 0, demo.shown
    assert "all three replicas match" in demo.shown.partition("checking once more")[2]
    assert list(long.iterdir()) == []
    assert not Path(re.search(r"data in (\S+)", demo.shown)[1]).exists()


def worker_pids(workdir: Path) -> list[int]:
    """Return the ids of the processes whose command line contains `workdir`."""
    found = []
    for entry in Path("/proc").iterdir():
        try:
            if entry.name.isdigit() and os.fsencode(workdir) in (entry / "cmdline").read_bytes():
                found.append(int(entry.name))
        except OSError:
            continue  # the process has exited
    return found


def wait_until_gone(workdir: Path) -> None:
    until(
        lambda: not worker_pids(workdir) and not any(workdir.iterdir()),
        "the workers have exited and their files are deleted",
    )


@pytest.mark.slow
def test_sigterm_leaves_nothing_behind(workdir: Path) -> None:
    demo = Process("demo", TMPDIR=str(workdir))
    demo.wait_for("is elected leader")
    assert demo.end(signal.SIGTERM) == 130
    assert "Traceback" not in demo.errors
    assert list(workdir.iterdir()) == []
    wait_until_gone(workdir)


def test_workers_exit_and_clean_up_after_sigkill(workdir: Path) -> None:
    demo = Process("demo", TMPDIR=str(workdir))
    demo.wait_for("is elected leader")
    if Path("/proc/self").exists():
        assert len(worker_pids(workdir)) == 3
    demo.end(signal.SIGKILL)
    wait_until_gone(workdir)


@pytest.mark.slow
def test_the_files_of_the_killed_leader_are_removed_after_sigkill(workdir: Path) -> None:
    demo = Process("demo", "--keep", TMPDIR=str(workdir))
    demo.wait_for("killed the leader")
    demo.end(signal.SIGKILL)
    wait_until_gone(workdir)


def test_each_step_has_its_own_timeout(monkeypatch: pytest.MonkeyPatch) -> None:
    now = 0.0

    def sleep(seconds: float) -> None:
        nonlocal now
        now += LIMIT_SECONDS / 4

    monkeypatch.setattr("coord.cli.demo.story.clock", lambda: now)
    monkeypatch.setattr("coord.cli.demo.story.time", SimpleNamespace(sleep=sleep))
    story = Story(SimpleNamespace(new_entries=list))
    for step in range(1, 5):
        story._until(lambda step=step: now >= step * LIMIT_SECONDS / 2, "too slow")
    with pytest.raises(CommandError, match="nothing happened within 60 s"):
        story._until(lambda: False, "nothing happened")


def test_half_a_line_of_a_journal_is_left_unread(tmp_path: Path) -> None:
    path = tmp_path / "journal"
    writer = Writer(path, "a")
    writer.write("invoice", number=1)
    writer.write("invoice", number=2)
    writer.close()
    whole = path.read_bytes()
    reader = Reader(path)
    path.write_bytes(whole[:-5])
    assert [entry.number for entry in reader.read()] == [1]
    assert reader.read() == []
    path.write_bytes(whole)
    assert [entry.number for entry in reader.read()] == [2]
