"""`coord move` from an embedded group to PostgreSQL. At no time may both groups accept writes."""

import asyncio
import itertools
import secrets
import subprocess
import sys
import tempfile
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from functools import partial
from unittest import mock

import pytest

import coord
import coord.aio
from coord._backends.control.client import ControlClient
from coord._backends.postgres.direct import Database
from coord._consensus.wire.owner_names import shown
from coord._features.elections.campaign import Campaign
from coord.cli.recovery.move_postgres import PostgresTarget
from support.command_line import Process, error_line, parsed, run, run_forked, run_process
from support.node_group import STEADY
from support.schedule_sets import check_items, store_items
from support.waiting import MAX_WAIT, until


class Interrupted(BaseException):
    """Simulates a kill of `coord move`, which has no exception handler that sends anything."""


class Source(ExitStack):
    """A running single-member group with one key, and the database that it will move to."""

    def __init__(self, url):
        super().__init__()
        self.url, self.group = url, f"old-{secrets.token_hex(4)}"
        self.directory = self.enter_context(tempfile.TemporaryDirectory(prefix="coord"))
        self.there = "--endpoints", url, "--group", self.group
        # Far ahead of the clock, which alone would give the new group a lower epoch.
        with mock.patch("coord._member.epoch._EPOCH_ORIGIN", 1_600_000_000):
            self.node = self.start()
            with self.node.lock("l") as hold:
                self.token = hold.token
        self.value = 0
        self.change(self.node)

    def start(self):
        return self.enter_context(coord.open(data_dir=self.directory, group=self.group, options=STEADY, registry=None))

    def new(self):
        return self.enter_context(coord.connect(self.url, group=self.group, timeout=MAX_WAIT))

    def move(self, *more):
        return run("move", "--to", self.url, "-d", self.directory, "--timeout=60", *more)

    def change(self, side):
        """Change the data, so that a stale copy can be detected."""
        self.value += 1
        self.revision = side.config.put("k", self.value)

    def is_open(self):
        try:
            self.node.config.delete("absent")
        except coord.Moved:
            return False
        return True

    def has_arrived(self):
        return run("status", *self.there).returncode == 0

    def check_moved(self):
        assert not self.is_open()
        new = self.new()
        assert new.config["k"] == self.value
        assert new.config.put("k", self.value) > self.revision
        with new.lock("l") as hold:
            assert hold.token > self.token


@pytest.fixture
def old(url):
    with Source(url) as old:
        yield old


def test_data_arrives_sessions_end_and_locks_are_granted_immediately(old):
    old.node.config.put("expiring", 1, ttl=3600)
    old.node.config.put("ephemeral", 1, ephemeral=True)
    old.node.config["large"] = large = ["x" * 60_000]
    old.node.once("report", key="today")(lambda: None)()
    assert old.move().stdout == f"group {old.group!r} has moved to {old.url}\n"
    status = parsed("status", *old.there)
    assert (status["sessions"], status["grants_delayed_s"], status["problems"]) == ([], 0, [])
    old.check_moved()
    new = old.new()
    assert (new.config["large"], "ephemeral" in new.config) == (large, False)
    assert 3000 < new.config.entry("expiring").expires <= 3600
    assert new.once("report", key="today")(lambda: None).run().outcome == "done"


def test_a_process_without_the_address_runs_no_job_and_logs_the_address(old, caplog):
    old.node.stop()
    secret = old.url.replace("app@", "app:hunter2@")
    done = run_process("move", "--to", "env:DATABASE_URL", "-d", old.directory, "--timeout=60", DATABASE_URL=secret)
    assert (done.returncode, done.stderr) == (0, "")
    old.node, runs = old.start(), []
    old.node.schedule("sweep", 1, immediately=True)(lambda: runs.append(1))
    until(lambda: old.url in caplog.text, "a warning with the new address")
    with pytest.raises(coord.Moved, match="COORD_ENDPOINTS") as refused:
        old.node.lock("l").acquire()
    assert (runs, refused.value.to) == ([], old.url)
    (problem,) = [one for one in parsed("status", "-d", old.directory)["problems"] if one["kind"] == "moved"]
    assert old.url in problem["text"]
    old.check_moved()


def test_a_process_or_command_that_only_reads_the_old_group_learns_the_address(old, caplog):
    assert old.move().returncode == 0
    at = "--endpoints", f"ipc://{old.directory}/attach.sock", "--group", old.group
    refused = run_forked("get", "k", *at)
    assert (refused.returncode, refused.stdout, f"has moved to {old.url}" in refused.stderr) == (1, "", True)
    remote = run_forked("get", "k", "--local", *at)
    assert (remote.stdout, remote.stderr.count("has moved to")) == ("1\n", 1)
    for is_running in (True, False):
        for command in ("get", "k"), ("ls",), ("export",):
            assert f"has moved to {old.url}" in error_line(1, *command, "-d", old.directory)
        done = run_forked("get", "k", "--local", "-d", old.directory)
        assert (done.stdout, f"has moved to {old.url}" in done.stderr) == ("1\n", True), is_running
        old.node.stop()
    old.start()
    until(lambda: f"has moved to {old.url}" in caplog.text, "the member's warning")
    script = f"import coord; coord.open(data_dir={old.directory!r}, group={old.group!r}).config['k']"
    attached = subprocess.run([sys.executable, "-c", script], capture_output=True, text=True, timeout=MAX_WAIT)
    assert "has moved to" in attached.stderr


def test_a_refused_candidate_logs_once(old, caplog, monkeypatch):
    refusals = []
    on_refused = Campaign._on_refused
    monkeypatch.setattr("coord._features.elections.campaign._REFUSED_SECONDS", 0.01)
    monkeypatch.setattr(Campaign, "_on_refused", lambda *arguments: refusals.append(on_refused(*arguments)))
    assert old.move().returncode == 0
    old.node.election("e").volunteer()
    until(lambda: len(refusals) > 3 and "was refused" in caplog.text, "several refusals")
    assert caplog.text.count("was refused") == 1


def test_a_worker_with_the_address_waits_until_the_old_holder_is_done(old, caplog):
    with ThreadPoolExecutor() as pool:
        with old.node.lock("l"):
            assert "stays closed" in error_line(5, "move", "--to", old.url, "-d", old.directory, "--wait=0")
            early = pool.submit(old.new)
            until(lambda: "has reserved this group" in caplog.text, "the worker's warning")
            assert "has reserved this group" in run("status", *old.there).stderr
            assert not early.done()
        assert old.move().returncode == 0
        assert early.result(MAX_WAIT).config["k"] == old.value
    until(lambda: "PostgreSQL is available" in caplog.text, "the end of the problem to be logged at the same level")


def test_leaders_and_shards_stop_before_the_copy_and_start_again_after_an_undo(old):
    running, may_end = set(), threading.Event()

    def work(name, leadership):
        running.add(name)
        leadership.stopping.wait()
        may_end.wait(MAX_WAIT)
        running.remove(name)

    async def async_work(name, leadership):
        running.add(name)
        try:
            await asyncio.Event().wait()
        finally:
            await asyncio.to_thread(may_end.wait, MAX_WAIT)
            running.remove(name)

    def operate():
        until(lambda: len(running) == 6, "all functions run")
        with ExitStack() as stack:
            stack.callback(may_end.set)
            error = error_line(5, "move", "--to", old.url, "-d", old.directory, "--wait=0")
            assert f"lock 'election:attached' (held by {shown(attached._caller.owner)})" in error
            assert len(running) == 6 and not old.has_arrived()
        until(lambda: not running, "all cleanups have ended")
        assert old.move("--undo").returncode == 0
        until(lambda: len(running) == 6, "all functions run again")
        assert old.move("--wait=60").returncode == 0
        assert not running

    async def main():
        here = coord.aio.Coordinator(attached)

        @here.on_leader
        async def lead(leadership):
            await async_work("async leader", leadership)

        @here.shards("async", count=1).on_assigned
        async def own(shard):
            await async_work("async shard", shard)

        await asyncio.to_thread(operate)

    attached = old.start()
    for name, one in ("member", old.node), ("attached", attached):
        election = one.election(name)
        election.on_elected(partial(work, f"leader {name}"))
        election.volunteer()
        one.shards(name, count=1).on_assigned(partial(work, f"shard {name}"))
    asyncio.run(main())
    old.check_moved()


def test_a_running_job_of_the_leader_is_awaited_and_not_repeated(old):
    terms = []
    old.node.on_leader(lambda leadership: terms.append(leadership) or leadership.stopping.wait())
    until(lambda: terms, "the leader function runs")

    @old.node.once("report", key="today")
    @old.node.leader_only("leader")
    def job():
        moving = pool.submit(old.move, "--wait=60")
        # On another thread, because a job that sees `stopping` may have returned early, and so does not count.
        assert pool.submit(terms[0].stopping.wait, MAX_WAIT).result()
        assert not old.has_arrived()
        return moving

    with ThreadPoolExecutor(2) as pool:
        assert job().result(MAX_WAIT).returncode == 0
    assert old.new().once("report", key="today")(lambda: None).run().outcome == "done"


@pytest.mark.slow
def test_run_if_leader_ends_its_command_and_starts_it_again_after_an_undo(old):
    program = "import signal; print('runs', flush=True); signal.pause()"
    command = Process("run-if-leader", "-d", old.directory, "--", sys.executable, "-c", program)
    old.callback(command.end)
    command.wait_for("runs")
    with old.node.lock("l"):
        assert old.move("--wait=0").returncode == 5
        until(lambda: old.url in command.errors, "the command's campaign is refused")
    assert old.move("--undo").returncode == 0
    command.wait_until(lambda lines: lines.count("runs") == 2)
    assert old.move("--wait=60").returncode == 0


def test_a_group_that_a_worker_has_created_is_refused_with_a_remedy_that_works(old, postgres):
    old.new().stop()
    message = old.move().stderr
    assert "already exists" in message and old.is_open()
    postgres.ask(message.partition("run: ")[2], "one")
    assert old.move().returncode == 0
    old.check_moved()


def test_a_completed_move_can_be_repeated_but_not_undone(old):
    assert old.move().returncode == 0
    old.change(old.new())
    assert old.move().returncode == 0
    assert "cannot be undone" in old.move("--undo").stderr
    old.check_moved()


def test_mistakes_leave_the_group_open(old):
    assert "does not exist" in old.move("--to", f"{old.url}-missing").stderr
    assert "--to" in old.move("--to", "postgresql://a b/c/d").stderr
    remote = "--endpoints", f"ipc://{old.directory}/attach.sock", "--group", old.group
    assert "needs a member on this machine" in run_forked("move", "--to", old.url, *remote).stderr
    assert "--data-dir" in run_forked("move", "--to", old.url, COORD_ENDPOINTS=old.url).stderr
    assert old.is_open()


def paused(command, when, meanwhile):
    """Run `command`, and call `meanwhile` before its request number `when`. Return False if it sends fewer requests."""
    numbers, thread, in_transaction = itertools.count(), threading.get_ident(), False

    def counted(send):
        def request(connection, what, *arguments, **keywords):
            nonlocal in_transaction
            # Other commands would only wait for an open transaction. test_migration.py interrupts that transaction.
            if threading.get_ident() == thread and not in_transaction and next(numbers) == when:
                meanwhile()
            if what in ("BEGIN ISOLATION LEVEL READ COMMITTED", "COMMIT", "ROLLBACK"):
                in_transaction = what.startswith("BEGIN")
            return send(connection, what, *arguments, **keywords)

        return request

    with (
        mock.patch.object(ControlClient, "_request", counted(ControlClient._request)),
        mock.patch.object(Database, "run", counted(Database.run)),
        suppress(Interrupted),
    ):
        command()
    return next(numbers) > when


def cut(old):
    raise Interrupted


def undo(old):
    is_complete = old.has_arrived()
    assert old.move("--undo").returncode == is_complete
    if not is_complete:
        old.change(old.node)


def move(old):
    done = old.move()
    assert done.returncode == 0, done.stderr
    old.change(old.new())


def hand_over(old):
    with mock.patch.object(PostgresTarget, "open", side_effect=Interrupted), suppress(Interrupted):
        old.move()


def check_each_interruption(url, prepare, command, others, finish=id):
    def meanwhile():
        for other in others:
            other(old)

    for when in itertools.count(1):
        with Source(url) as old:
            prepare(old)
            if not paused(lambda: command(old), when, meanwhile):
                return when
            assert not (old.is_open() and old.has_arrived())
            finish(old)
            assert old.move().returncode == 0
            old.check_moved()


def name_of(others):
    return "-".join(other.__name__ for other in others)


SLOW = [[cut], [undo, cut], [move], [undo, move], [undo, hand_over]]


@pytest.mark.parametrize(
    "others", [[undo], *(pytest.param(others, marks=pytest.mark.slow) for others in SLOW)], ids=name_of
)
def test_a_move_survives_an_interruption_before_each_request(url, others):
    assert check_each_interruption(url, id, Source.move, others) > 10


@pytest.mark.slow
@pytest.mark.parametrize("others", [[cut], [Source.move], [undo, move]], ids=name_of)
def test_an_undo_survives_an_interruption_before_each_request(url, others):
    assert check_each_interruption(url, hand_over, lambda old: old.move("--undo"), others, undo) > 4


def test_the_items_of_a_schedule_set_arrive(old):
    store_items(old.node)
    done = old.move()
    assert done.returncode == 0, done.stderr
    check_items(old.new())
