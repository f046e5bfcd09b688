"""Jobs that are decorated once, at import, and then used in a forked child and after a restart."""

from pathlib import Path

from support.fork_server import run_forked

PRELUDE = """
import asyncio, os, signal, sys
import coord, coord.aio

sys.stdout.reconfigure(line_buffering=True)
here = coord.aio.open(data_dir=sys.argv[1], on_fork="attach", lazy=True, registry=None)

def fork():
    if pid := os.fork():
        assert os.waitpid(pid, 0)[1] == 0
    else:
        signal.alarm(60)
    return pid
"""


def output(tmp_path: Path, program: str) -> list[str]:
    done = run_forked("-c", PRELUDE + program, tmp_path / "d")
    assert done.returncode == 0, done.stderr
    return done.stdout.splitlines()


def test_jobs_work_after_a_fork_and_a_restart(tmp_path: Path) -> None:
    program = """
@here.sync.once("sync", key=lambda: period)
def sync_job(key):
    return key

@here.once("async", key=lambda: period)
async def async_job(key):
    return key

def call_both():
    print(asyncio.run(async_job()), sync_job(), asyncio.run(async_job.run()).outcome, sync_job.run().outcome)

period = "parent"
call_both()
if not fork():
    period = "child"
    call_both()
    os._exit(0)
asyncio.run(here.stop())
asyncio.run(here.start())
period = "restarted"
call_both()
"""
    assert output(tmp_path, program) == [f"{period} {period} done done" for period in ("parent", "child", "restarted")]


def test_a_child_that_returns_from_the_function_leaves_the_run_to_its_parent(tmp_path: Path) -> None:
    program = """
try:
    print(here.sync.once("job", key="monday")(fork).run().outcome)
except coord.LockLost:
    print("lost", here.sync.config["coord/once/job/monday"]["state"])
    os._exit(0)
"""
    assert output(tmp_path, program) == ["lost running", "ran"]
