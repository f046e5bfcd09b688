"""`coord move` from a real group to a real etcd: the data that arrives, the errors that callers get, and a move that is
interrupted at each step."""

import itertools
import shutil
import tempfile
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from datetime import UTC, datetime
from unittest import mock

import pytest

import coord
from coord._backends.control.client import ControlClient
from coord._backends.etcd import kv
from coord._backends.etcd.gateway import Gateway
from coord._backends.etcd.layout import Layout
from coord._records.job_summary import record_path
from coord._records.timetable import period_key
from coord.cli.recovery import move_etcd
from support.command_line import error_line, run, run_forked
from support.etcd_servers import Etcd, soon
from support.node_group import STEADY
from support.schedule_sets import check_items, store_items
from support.waiting import MAX_WAIT, until
from support.whole_map import all_items

_names = itertools.count()


class Interrupted(BaseException):
    """Simulates a kill of `coord move`, which has no exception handler that sends anything."""


class SourceGroup(ExitStack):
    """A single-member group with three keys, and the etcd that it will move to."""

    def __init__(self, etcd):
        super().__init__()
        self.etcd, self.group = etcd, f"old-{next(_names)}"
        self.directory = self.enter_context(tempfile.TemporaryDirectory(prefix="coord"))
        self.address, self.at = f"ipc://{self.directory}/a", ("-d", f"{self.directory}/data")
        self.start()
        self.keys = {"a": 1, "b": 2, "c": 3}
        for key, value in self.keys.items():
            self.node.config.put(key, value, ttl=5000 if key == "c" else None)
        until(lambda: self.node._caller.loop.engine.machine.protocol > 1, "version 2")

    def start(self):
        place = {"bind": self.address, "peers": {"a": self.address}, "data_dir": self.at[1]}
        # Far ahead of the clock, which alone would give etcd a lower epoch.
        with mock.patch("coord._member.epoch._EPOCH_ORIGIN", 1_600_000_000):
            self.node = self.enter_context(coord.Node("a", group=self.group, options=STEADY, registry=None, **place))
            with suppress(coord.Moved), self.node.lock("l") as hold:
                self.token = hold.token

    def client(self):
        return self.enter_context(coord.Client(self.address, group=self.group, options=STEADY))

    def move(self, *more):
        return run("move", "--to", self.etcd.address, *self.at, "--timeout=60", *more)

    def undo(self):
        return self.move("--undo")

    def new(self):
        return self.enter_context(self.etcd.connect(group=self.group))

    def is_open(self):
        try:
            self.node.config.delete("absent")
        except coord.Moved:
            return False
        return True

    def in_etcd(self, prefix):
        return kv.scan(self.etcd.gateway, kv.under(Layout(self.group).root + prefix), soon())[1]

    def change(self, side):
        """Change the data, so that a stale copy can be detected."""
        side.config.delete("a")
        self.keys.pop("a", None)
        side.config["b"] = self.keys["b"] = self.keys["b"] + 1

    def check_one_side(self):
        if self.in_etcd(b"moved"):
            assert not self.is_open()
        else:
            assert self.in_etcd(b"moving") or (self.is_open() and not self.in_etcd(b""))

    def check_moved(self):
        new = self.new()
        assert not self.is_open()
        assert all_items(new.config) == self.keys
        with new.lock("l") as hold:
            assert hold.token >> 39 > self.token >> 39


@pytest.fixture
def old(shared_etcd):
    with SourceGroup(shared_etcd) as old:
        yield old


def paused(command, when, meanwhile):
    """Run `command`, and call `meanwhile` before its request number `when`. Return False if it sends fewer requests."""
    numbers, thread = itertools.count(), threading.get_ident()

    def counted(send):
        def request(*arguments, **keywords):
            if threading.get_ident() == thread and next(numbers) == when:
                meanwhile()
            return send(*arguments, **keywords)

        return request

    with (
        mock.patch.object(ControlClient, "_request", counted(ControlClient._request)),
        mock.patch.object(Gateway, "call", counted(Gateway.call)),
        mock.patch.object(move_etcd, "_BATCH_KEYS", 2),
        suppress(Interrupted),
    ):
        command()
    return next(numbers) > when


def cut_before(old, step):
    with mock.patch.object(move_etcd.EtcdTarget, step, side_effect=Interrupted), suppress(Interrupted):
        old.move()


def cut(old):
    raise Interrupted


def undo(old):
    complete = bool(old.in_etcd(b"moved"))
    assert old.undo().returncode == complete
    if not complete:
        assert not old.in_etcd(b"config/")
        old.change(old.node)


def move(old):
    done = old.move()
    assert done.returncode == 0, done.stderr
    old.change(old.new())


def half_a_move(old):
    cut_before(old, "copy")


@pytest.mark.parametrize(
    "others",
    [
        [cut],
        *(
            pytest.param(others, marks=pytest.mark.slow)
            for others in ([undo, cut], [undo], [move], [undo, move], [undo, half_a_move])
        ),
    ],
    ids=lambda others: "-".join(other.__name__ for other in others),
)
def test_a_move_survives_an_interruption_before_each_request(shared_etcd, others):
    def meanwhile():
        for other in others:
            other(old)
        found.append((old.is_open(), old.in_etcd(b"moved")))

    for when in itertools.count(1):
        with SourceGroup(shared_etcd) as old:
            found = []
            if not paused(old.move, when, meanwhile):
                break
            assert found in ([], [(old.is_open(), old.in_etcd(b"moved"))])
            old.check_one_side()
            assert old.move().returncode == 0
            old.check_moved()
    assert when > 12


@pytest.mark.parametrize("step", [pytest.param("raise_epoch", marks=pytest.mark.slow), "open"])
@pytest.mark.parametrize(
    "others",
    [
        pytest.param([cut], marks=pytest.mark.slow),
        [SourceGroup.move],
        pytest.param([undo, move], marks=pytest.mark.slow),
    ],
    ids=["cut", "move", "undo-move"],
)
def test_an_undo_survives_an_interruption_before_each_request(shared_etcd, step, others):
    def meanwhile():
        for other in others:
            other(old)

    for when in itertools.count(1):
        with SourceGroup(shared_etcd) as old:
            cut_before(old, step)
            if not paused(old.undo, when, meanwhile):
                break
            old.check_one_side()
            undo(old)
            assert old.move().returncode == 0
            old.check_moved()
    assert when > 4


@pytest.mark.parametrize("as_client", [False, True])
def test_values_and_ttls_are_copied(old, as_client):
    old.keys |= {"é/x": {"y": [None, 1.5, b"\xff"]}, **{f"large/{n}": bytes(60_000) for n in range(40)}}
    for key in old.keys.keys() - {"c"}:
        old.node.config[key] = old.keys[key]
    old.node.config.put("ephemeral", 1, ephemeral=True)
    cut_before(old, "copy")
    assert old.undo().returncode == 0
    at = ("--endpoints", old.address, "--group", old.group) if as_client else old.at
    done = run_forked("move", "--to", old.etcd.address, "--timeout=60", *at)
    assert (done.stdout, done.stderr) == (f"group {old.group!r} has moved to {old.etcd.address}\n", "")
    old.node.stop()
    old.start()
    old.check_moved()
    (lease,) = [pair.lease for pair in old.in_etcd(b"config/") if pair.lease]
    assert 4800 < kv.lifetime(old.etcd.gateway, lease, soon())[1] <= 5000


def test_a_group_that_has_only_a_data_directory(shared_etcd):
    with (
        tempfile.TemporaryDirectory(prefix="coord") as directory,
        coord.open(data_dir=directory, registry=None) as opened,
    ):
        opened.config["k"] = 1
        assert run("move", "--to", shared_etcd.address, "-d", directory, "--timeout=60").stderr == ""
        with pytest.raises(coord.Moved) as told:
            opened.config["k"] = 2
        with shared_etcd.connect(told.value.to) as new:
            assert new.config["k"] == 1


@pytest.mark.parametrize("as_client", [False, True])
def test_waiters_get_moved_and_holders_keep_their_locks(old, as_client):
    caller = old.client() if as_client else old.node
    election = caller.election("e")
    with ThreadPoolExecutor() as pool, old.node.lock("l") as hold, old.node.election("e").lead():
        calls = [pool.submit(caller.lock("l").acquire), pool.submit(election.run, id)]
        until(lambda: all(old.node._caller.view.lock(name).queue for name in ("l", "election:e")), "both wait")
        assert old.move("--wait=0").returncode == 5
        for call in (*calls, pool.submit(caller.config.put, "k", 1)):
            assert call.exception(MAX_WAIT).to == old.etcd.address
        assert hold.held() and not old.in_etcd(b"config/")
        with pytest.raises(coord.Unavailable, match="move"):
            old.new()
    assert old.undo().returncode == 0
    election.volunteer()
    until(lambda: election.is_leader, "the candidate is elected")
    assert election.run(lambda leadership: "led") == "led"
    with pytest.raises(coord.Unavailable, match="move"):
        old.new()


def test_a_move_through_endpoints_ends_the_term_of_a_remote_leader(old):
    terms = []
    old.client().on_leader(lambda leadership: terms.append(leadership) or leadership.stopping.wait())
    until(lambda: terms, "the leader function runs")
    with old.node.lock("l"):
        move = "move", "--to", old.etcd.address, "--timeout=60", "--endpoints", old.address, "--group", old.group
        assert "lock 'l' (held by a)" in run_forked(*move, "--wait=0").stderr
    assert run_forked(*move, "--wait=60").returncode == 0
    assert terms[0].stopping.is_set()
    old.check_moved()


def test_a_job_that_is_running_when_the_old_group_closes_is_not_repeated(old):
    def job():
        moving = pool.submit(old.move)
        until(lambda: not old.is_open(), "the old group is closed")
        return moving

    with ThreadPoolExecutor() as pool:
        assert old.node.once("report", key="today")(job)().result(MAX_WAIT).returncode == 0
    assert old.new().once("report", key="today")(lambda: None).run().outcome == "done"


def test_a_schedule_continues_in_etcd_without_repeating_the_run_that_overlapped_the_move(old):
    runs, closed = [], threading.Event()

    def job(due):
        runs.append(due)
        closed.wait(MAX_WAIT)

    old.node.schedule("sweep", 1)(job)
    until(lambda: runs, "a run starts")
    ((path, before),) = old.node.config.items("coord/schedule/")
    with ThreadPoolExecutor() as pool:
        moving = pool.submit(old.move)
        until(lambda: not old.is_open(), "the old group is closed")
        closed.set()
        assert moving.result(MAX_WAIT).returncode == 0
    new = old.new()
    assert new.config[path] == before
    assert new.config.entry(path).expires is not None
    assert new.config[record_path("sweep", period_key(runs[0].timestamp()))]["state"] == "done"
    new.schedule("sweep", 1)(job)
    until(lambda: new.config[path]["next"] > runs[0].timestamp() + 1, "a run in etcd")
    assert new.config[path]["since"] == before["since"]
    assert len(set(runs)) == len(runs) > 1


def test_a_backfill_that_ends_during_the_move_is_recorded(old):
    started, closed, due = threading.Event(), threading.Event(), datetime(2020, 1, 1, tzinfo=UTC)
    job = old.node.schedule("report", "@yearly")(lambda: started.set() or closed.wait(MAX_WAIT))
    with ThreadPoolExecutor() as pool:
        backfill = pool.submit(job, due=due)
        assert started.wait(MAX_WAIT)
        moving = pool.submit(old.move)
        until(lambda: not old.is_open(), "the old group is closed")
        closed.set()
        assert moving.result(MAX_WAIT).returncode == 0
        assert backfill.result(MAX_WAIT)
    assert old.new().config[record_path("report", period_key(due.timestamp()))]["state"] == "done"


def test_an_operator_can_release_a_lock_that_blocks_the_move(shared_etcd):
    with SourceGroup(shared_etcd) as old:
        options = coord.Options(session_ttl=5.0, default_timeout=MAX_WAIT)
        client = old.enter_context(coord.Client(old.address, group=old.group, options=options))
        hold = client.lock("l", lock_delay=0.5).acquire()
        old.move("--wait=0")
        run("lock", "release", "l", *old.at)
        assert old.move("--wait=60").returncode == 0
        assert not hold.held()
        old.check_moved()


def test_a_target_with_a_client_or_a_key_is_refused(old):
    with old.new() as new:
        assert "has data" in old.move().stderr
        new.config["theirs"] = 1
    assert "has data" in old.move().stderr and old.is_open()
    old.undo()
    with old.new() as new:
        assert new.config.delete("theirs")
    assert old.move().returncode == 0
    old.check_moved()


def test_a_copy_of_the_directory_from_before_the_move_is_refused(old):
    old.node.stop()
    copy = shutil.copytree(old.at[1], f"{old.directory}/copy")
    old.start()
    move(old)
    old.node.stop()
    old.at = "-d", copy
    old.start()
    assert "has data" in old.move().stderr and old.is_open()


def test_only_one_of_two_concurrent_targets_accepts_clients(old, etcd):
    assert paused(lambda: old.move("--to", etcd.address), 4, lambda: cut_before(old, "open"))
    for more in ([], ["--undo"]):
        assert "has no record of this group's move" in old.move("--to", etcd.address, *more).stderr
    with pytest.raises(coord.Unavailable, match="move"):
        etcd.connect(group=old.group)
    assert old.move().returncode == 0
    old.check_moved()


def test_a_key_that_etcd_refuses_and_an_undo_without_etcd():
    with Etcd(1, "--max-request-bytes=10000") as etcd, SourceGroup(etcd) as old:
        old.node.config["large"] = "x" * 20_000
        assert "rejected the key 'large'" in old.move().stderr and not old.is_open()
        etcd.servers[0].kill()
        with mock.patch.object(move_etcd.EtcdTarget, "_deadline", side_effect=lambda: soon() - MAX_WAIT + 0.2):
            done = run("move", "--undo", *old.at, "--timeout=60")
        assert done.returncode == 0 and "may remain" in done.stderr and old.is_open()


def test_registers_are_left_behind_only_with_the_flag(old):
    old.node.decide("winner", "a")
    assert "--without-registers" in old.move().stderr
    assert old.is_open() and not old.in_etcd(b"")
    assert old.move("--without-registers").returncode == 0
    old.check_moved()


def test_registers_that_were_only_read_need_no_flag(old):
    assert old.node.decided("winner") is None
    assert old.move().returncode == 0
    old.check_moved()


@pytest.mark.parametrize(
    ("to", "remedy"),
    [
        ("etcd://app:hunter2@127.0.0.1:1", "env:DATABASE_URL"),
        ("postgresql://app:hunter2@127.0.0.1:1/db", "env:DATABASE_URL"),
        ("postgresql://app@127.0.0.1:1/db?password=hunter2", "env:DATABASE_URL"),
        ("postgresql://app@127.0.0.1:1/db?sslpassword=hunter2", "env:DATABASE_URL"),
        ("env:postgresql://app:hunter2@127.0.0.1:1/db", "without a $"),
        ("env:", "without a $"),
        ("env:UNSET_ADDRESS", "UNSET_ADDRESS is unset"),
    ],
)
def test_a_password_must_come_from_a_variable(tmp_path, to, remedy):
    for more in (), ("--undo",):
        error = error_line(2, "move", "--to", to, *more, "-d", str(tmp_path))
        assert remedy in error and "hunter2" not in error


def test_wrong_usage(old):
    assert "--to" in error_line(2, "move", *old.at)
    assert "Invalid etcd address" in error_line(2, "move", "--to", "nothing", *old.at)
    assert old.is_open()


def test_the_items_of_a_schedule_set_arrive(old):
    store_items(old.node)
    done = old.move()
    assert done.returncode == 0, done.stderr
    check_items(old.new())
