"""Clock steps, and the time that passes while no worker runs. Stepping all clocks together imitates such a gap."""

import pytest

from real.postgres.worker_fixtures import deploy  # noqa: F401
from support.slow import slow
from support.waiting import MAX_WAIT, until

# ruff: noqa: F811

HOUR = 3600
#: A short session, and a timeout that a busy machine does not reach.
SHORT = {"session_ttl": 3.0, "default_timeout": MAX_WAIT}


def run_script(deployment, do, **arguments):
    """Make one call in a new process, which then stops."""
    script = deployment.spawn()
    result = script.call(do, **arguments)
    script.call("stop")
    script.kill()
    return result


@pytest.mark.parametrize("workers", [*slow(False), True], ids=["server", "all"])
def test_clock_steps_do_not_end_a_live_lease(deploy, workers):
    deployment = deploy(stepped=True, session_ttl=MAX_WAIT)
    holder, locks = deployment.spawn(), {"plain": None, "expiring": 600}
    for name, ttl in locks.items():
        holder.acquire(name, ttl=ttl)
    for offset, is_newcomer_first in [(5 * HOUR, True), (-5 * HOUR, True), (5 * HOUR, False), (0, False)]:
        holder.link.hold("request")
        deployment.set_clocks(offset, workers=workers)
        if is_newcomer_first:
            run_script(deployment, "write")
        holder.link.heal()
        holder.call("write")
        rival = deployment.spawn()
        for name in locks:
            assert rival.call("acquire", name=name, timeout=0) is None
            assert holder.call("is_held", name=name)
        rival.call("stop")
        rival.kill()
    assert all(holder.call("release", name=name) for name in locks)


def test_a_step_of_the_server_clock_alone_expires_no_key(deploy):
    deployment = deploy(stepped=True)
    run_script(deployment, "put", key="key", ttl=HOUR)
    deployment.set_clocks(5 * HOUR, workers=False)
    run_script(deployment, "write")
    assert "key" in run_script(deployment, "entries")


def test_a_clock_step_does_not_shorten_the_delay_after_a_restart(deploy):
    deployment = deploy(stepped=True, session_ttl=2 * MAX_WAIT)
    holder, first = deployment.spawn(), deployment.spawn(connect=False)
    successor = deployment.spawn(connect=False)
    holder.acquire("lock")
    holder.link.cut()
    deployment.server.stop()
    deployment.server.start()
    first.call("connect")
    first.kill()
    deployment.set_clocks(HOUR, workers=True)
    successor.call("connect")
    successor.call("write")
    assert successor.call("acquire", name="lock", timeout=2) is None
    assert holder.call("is_held", name="lock")


def test_the_first_script_gets_the_lock_of_a_holder_that_died_long_ago(deploy):
    deployment = deploy(stepped=True, **SHORT)
    holder = deployment.spawn()
    token = holder.acquire("lock", fenced=False)
    holder.kill()
    deployment.set_clocks(HOUR, workers=True)
    assert (run_script(deployment, "acquire", name="lock", timeout=0, fenced=False) or 0) > token


def test_the_first_script_runs_a_job_whose_worker_died_long_ago(deploy):
    deployment = deploy(stepped=True, **SHORT)
    worker = deployment.spawn()
    worker.ask("run_job", key="monday", hang=True)
    until(lambda: "running" in worker.call("entries"), "the job starts")
    worker.kill()
    deployment.set_clocks(HOUR, workers=True)
    assert run_script(deployment, "run_job", key="monday") == "ran"


def test_ttls_and_pauses_end_while_no_worker_runs(deploy):
    deployment = deploy(stepped=True)
    worker = deployment.spawn()
    worker.call("put", key="short", ttl=HOUR)
    worker.call("put", key="long", ttl=3 * HOUR)
    worker.call("pause_job", seconds=HOUR)
    assert worker.call("run_job", key="monday") == "paused"
    worker.call("stop")
    deployment.set_clocks(2 * HOUR, workers=True)
    assert {"short", "long"} & set(run_script(deployment, "entries")) == {"long"}
    assert run_script(deployment, "run_job", key="monday") == "ran"


def test_scripts_get_locks_again_after_a_restart(deploy):
    deployment = deploy(stepped=True, **SHORT)
    token = run_script(deployment, "acquire", name="lock", timeout=-1)
    deployment.server.stop()
    deployment.server.start()
    run_script(deployment, "write")  # starts the delay, and exits before it has ended
    deployment.set_clocks(HOUR, workers=True)
    assert (run_script(deployment, "acquire", name="lock", timeout=0) or 0) > token
