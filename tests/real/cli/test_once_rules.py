"""`coord once run` and `Coordinator.once` follow the same rules, so each leaves the records that the other would."""

from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path

import pytest

import coord
from coord._consensus.machine import commands
from coord._consensus.raft.batch import encode_entry
from coord._features.calls.caller import caller_of
from coord._features.config.config_map import Transaction
from coord._member.replica import member_of
from coord.cli.jobs import once as once_commands
from real.cli.once_calls import by_command, check_agreement
from support.command_line import parsed, run
from support.ports import free_addresses
from support.waiting import MAX_WAIT, until


@pytest.fixture(scope="module")
def address() -> str:
    return next(free_addresses())


@pytest.fixture(scope="module")
def node(shared_workdir: Path, address: str) -> Iterator[coord.Node]:
    with coord.Node("a", bind=address, peers={"a": address}, data_dir=shared_workdir / "d", registry=None) as node:
        yield node


@pytest.fixture(params=["member", "endpoints"])
def at(request: pytest.FixtureRequest, node: coord.Node, shared_workdir: Path, address: str) -> tuple[str, str]:
    """The arguments that select the node."""
    node.config.delete_prefix("coord/once")
    return ("--endpoints", address) if request.param == "endpoints" else ("-d", str(shared_workdir / "d"))


def test_the_command_and_the_library_write_the_same_records(
    node: coord.Node, at: tuple[str, str], workdir: Path
) -> None:
    check_agreement(node, by_command(at, workdir / "ran"))


def during_the_job(monkeypatch: pytest.MonkeyPatch, action: Callable[[], object]) -> None:
    """Call `action` after the program has exited, and before its end is recorded."""
    end = once_commands._CommandRun.end

    def act_and_end(job: once_commands._CommandRun, code: int) -> None:
        action()
        end(job, code)

    monkeypatch.setattr(once_commands._CommandRun, "end", act_and_end)


def test_a_long_backfill_is_recorded_although_the_current_period_was_called_meanwhile(
    node: coord.Node, at: tuple[str, str], monkeypatch: pytest.MonkeyPatch
) -> None:
    current = node.once("report", key="2026-12")(lambda: None)
    current()
    during_the_job(monkeypatch, current)
    assert run("once", "run", "report", "2026-11", *at, "--", "true").returncode == 0
    assert [record["state"] for record in parsed("once", "ls", *at)] == ["done", "done"]
    assert node.config.entry("coord/once/report/2026-12").expires is None


@pytest.mark.parametrize("moment", ["before the request", "before the commit"])
def test_the_end_is_not_recorded_after_the_lock_was_lost(
    node: coord.Node, at: tuple[str, str], moment: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    name = f"{moment}{at[0]}".replace(" ", "-")  # the lock-delay outlasts this test
    lock, commit = node.lock(f"once:{name}"), Transaction.commit

    def expire() -> None:
        loop = caller_of(node).running_loop()
        core = member_of(loop).core
        entry = encode_entry(commands.expire_session(lock.describe().holders[0].session, core.term))
        loop.call(lambda: core.propose(core.now, [entry]), MAX_WAIT)
        until(lambda: not lock.describe().holders)

    def expire_and_commit(transaction: Transaction) -> int:
        expire()
        return commit(transaction)

    later = partial(monkeypatch.setattr, Transaction, "commit", expire_and_commit)
    during_the_job(monkeypatch, expire if moment == "before the request" else later)
    done = run("once", "run", name, "monday", *at, "--", "true")
    assert done.returncode == 1 and "could not be recorded" in done.stderr
    assert node.config.get(f"coord/once/{name}/monday", linearizable=True)["state"] == "running"


@pytest.mark.parametrize("at", ["member"], indirect=True)
def test_a_record_that_another_session_owns_is_an_error(node: coord.Node, at: tuple[str, str], address: str) -> None:
    with coord.connect([address]) as other:
        other.config.put("coord/once/report/monday", "not a record", ephemeral=True)
        done = run("once", "run", "report", "monday", *at, "--", "true")
    assert done.returncode == 1 and "was not started" in done.stderr
