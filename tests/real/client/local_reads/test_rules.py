"""Each rule of local reads, with a member and two workers in this process.

A worker remembers the answers to its reads, and the member sends it a notice when one changes. See
docs/internals/design.md.
"""

import asyncio
import math
import os
import subprocess
import sys
import threading
from contextlib import ExitStack
from functools import partial
from types import SimpleNamespace

import pytest

import coord
import coord.aio
from coord._consensus.machine.config_store import ConfigStore
from coord._features.calls import local_reads
from coord._features.calls.caller import caller_of
from coord._features.calls.remote_view import RemoteView
from coord._member.clients import notices
from coord._member.clients.service import Service
from coord.aio.bridge import Bridge
from coord.transports.direct import Connection
from support.node_group import STEADY
from support.waiting import LONG_WAIT, MAX_WAIT, until

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="only Linux has direct connections")


class Site(SimpleNamespace):
    def is_local(self, read):
        before = len(self.queries)
        read()
        return len(self.queries) == before

    def remember(self, *keys):
        until(lambda: self.is_local(lambda: [self.reader.config.get(key) for key in keys]), "local reads")

    @property
    def memory(self):
        return caller_of(self.reader).view.local_reads._memory


@pytest.fixture
def site(tmp_path, monkeypatch):
    found = Site(queries=[], settings={"data_dir": tmp_path, "options": STEADY, "mode": "thread", "registry": None})

    def query(view, name, *arguments, original=RemoteView.query, **options):
        found.queries.append(name)
        return original(view, name, *arguments, **options)

    def start_service(service, replica, *arguments, original=Service.__init__):
        original(service, replica, *arguments)
        found.member = replica

    monkeypatch.setattr(RemoteView, "query", query)
    monkeypatch.setattr(Service, "__init__", start_service)
    monkeypatch.setattr(local_reads, "_RECONNECT_SECONDS", 0.05)
    with ExitStack() as stack:
        found.writer = stack.enter_context(coord.open(**found.settings))
        found.reader = stack.enter_context(coord.open(**found.settings))
        found.writer.config["flags/a"] = 1
        yield found


def in_transaction(config):
    with config.transaction() as change:
        change.put("flags/a", [3])
        change.put("flags/b", 4)


def expire(config):
    config.put("flags/a", 5, ttl=0.01)
    until(lambda: config.get("flags/a", linearizable=True) is None)


def test_every_kind_of_read_is_local_and_follows_every_kind_of_change(site):
    def reads(**options):
        config = site.reader.config
        singles = [read(key, **options) for read in (config.get, config.entry) for key in ("flags/a", "flags/b")]
        return singles + [read("flags/", **options) for read in (config.keys, config.items, config.entries)]

    writer = site.writer.config
    changes = [
        partial(writer.put, "flags/a", 2),
        partial(writer.put, "flags/b", None),
        partial(writer.delete, "flags/b"),
        partial(in_transaction, writer),
        partial(expire, writer),
        partial(writer.delete_prefix, "flags/"),
        partial(site.reader.config.put, "flags/a", "own"),
    ]
    for change in changes:
        until(lambda: site.is_local(lambda: (reads(), "flags/a" in site.reader.config)))
        before = reads()
        change()
        assert before != reads() == reads(linearizable=True)


def test_a_renewal_changes_the_remembered_expiry(site):
    until(caller_of(site.reader).view.group_time, "the cluster time, without which an entry has no expiry")
    site.remember("flags/a")
    site.writer.config.renew("flags/a", 1000)
    assert site.reader.config.entry("flags/a").expires is not None


def test_a_change_leaves_other_answers_and_other_reads_alone(site):
    site.remember("flags/a", "counter")
    revision = site.writer.config.put("counter", 1)
    assert site.is_local(partial(site.reader.config.get, "flags/a"))
    for options in {"linearizable": True}, {"min_revision": revision}:
        assert not site.is_local(partial(site.reader.config.get, "flags/a", **options))


def test_the_notice_precedes_the_reply_and_is_sent_once(site, monkeypatch):
    site.remember("flags/a")
    sent = []

    def send(service, client, message, original=Service.send):
        if type(message).__name__ in ("Replies", "CommandResults"):
            sent.append("reply")
        return original(service, client, message)

    monkeypatch.setattr(Service, "send", send)
    monkeypatch.setattr(Connection, "send_unbuffered", lambda connection, frame: sent.append("notice") or True)
    site.writer.config["flags/a"] = 2
    site.writer.config["flags/a"] = 3
    assert sent[:2] == ["notice", "reply"] and sent.count("notice") == 1


def test_a_notice_that_does_not_fit_into_the_socket_closes_it(site):
    keys = [f"many/{number:0400}" for number in range(1500)]
    site.remember(*keys)
    for future in [site.writer.config.put_async(key, 1, timeout=MAX_WAIT) for key in keys]:
        future.result()
    assert not site.member.service.notices.readers
    assert all(site.reader.config.get(key) == 1 for key in reversed(keys))


def test_an_answer_that_was_in_flight_during_a_notice_is_not_kept(site, monkeypatch):
    site.remember("other")
    site.reader.config.get("flags/a")

    def delayed(view, name, *arguments, original=RemoteView.query, **options):
        answer = original(view, name, *arguments, **options)
        patch.undo()
        site.writer.config["flags/a"] = 2
        assert site.is_local(partial(site.reader.config.get, "other"))  # consumes the notice, as another thread could
        return answer

    with monkeypatch.context() as patch:
        patch.setattr(RemoteView, "query", delayed)
        assert site.reader.config["flags/a"] == 1
    assert site.reader.config["flags/a"] == 2


def test_no_thread_trusts_an_answer_while_another_handles_its_notice(site, monkeypatch):
    site.remember("flags/a")
    site.writer.config["flags/a"] = 2
    seen = []

    def paused(reads, memory, frame, original=local_reads.LocalReads._on_frame):
        thread = threading.Thread(target=lambda: seen.append(site.reader.config["flags/a"]))
        thread.start()
        thread.join()
        original(reads, memory, frame)

    monkeypatch.setattr(local_reads.LocalReads, "_on_frame", paused)
    assert site.reader.config["flags/a"] == 2 and seen == [2]


def test_local_reads_resume_after_an_interrupt(site, monkeypatch):
    site.remember("flags/a")
    site.writer.config["flags/a"] = 2
    with monkeypatch.context() as patch:
        patch.setattr(local_reads.LocalReads, "_on_frame", lambda *arguments: sys.exit())
        with pytest.raises(SystemExit):
            site.reader.config.get("flags/a")
    assert site.reader.config["flags/a"] == 2
    site.remember("flags/a")


def test_an_installed_snapshot_discards_the_answers(site, monkeypatch):
    site.remember("flags/a")
    store = site.member.machine.store
    installed = threading.Event()

    def install(service):
        if not installed.is_set():
            store.become(ConfigStore(store.revision))
            site.member.applier.publish()
            installed.set()

    monkeypatch.setattr(Service, "housekeep", install)
    assert installed.wait(MAX_WAIT)
    assert "flags/a" not in site.reader.config


def test_a_member_closes_its_connections_before_it_releases_its_directory(site, monkeypatch):
    site.remember("flags/a")
    connection = site.memory.connection
    member = site.member
    has_ended = []

    def end(error, original=member.end):
        original(error)
        has_ended.append(bool(connection.has_input()))

    monkeypatch.setattr(member, "end", end)
    site.writer.stop()
    site.reader.stop()
    assert until(lambda: has_ended)[0]


@pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")
def test_a_forked_child_neither_uses_nor_consumes_its_parents_notices(site):
    site.remember("flags/a")
    site.writer.config["flags/a"] = 2
    if not (pid := os.fork()):
        try:
            os._exit(site.reader.config["flags/a"])
        except coord.ForkedError:
            os._exit(2)
        finally:
            os._exit(99)
    assert os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]) == 2
    assert site.reader.config["flags/a"] == 2


def test_a_key_with_its_own_hash_gets_its_notice(site):
    class Key(str):
        def __hash__(self):
            return 1

    site.remember(Key("flags/a"))
    site.writer.config["flags/a"] = 2
    assert site.reader.config.get(Key("flags/a")) == 2


def test_a_stopped_handle_raises(site):
    site.remember("flags/a")
    site.reader.stop()
    with pytest.raises(coord.ClosedError):
        site.reader.config.get("flags/a")


def test_a_scan_is_not_remembered_and_evicts_nothing(site, monkeypatch):
    monkeypatch.setattr(local_reads, "SUBJECTS_MAX", 20)
    site.remember("flags/a")
    for number in range(100):
        site.reader.config.get(f"orders/{number}")
    assert list(site.memory.answers) == ["flags/a"]
    assert len(caller_of(site.reader).view.local_reads._recent) <= 20


@pytest.mark.parametrize(
    ("module", "limit", "value"),
    [(local_reads, "SUBJECTS_MAX", 10), (local_reads, "BYTES_MAX", 100_000), (notices, "TRACKED_MAX", 10)],
    ids=["keys", "bytes", "member"],
)
def test_memory_is_bounded_on_both_sides(site, monkeypatch, module, limit, value):
    monkeypatch.setattr(module, limit, value)
    monkeypatch.setattr(local_reads, "_FULL_SECONDS", 0.0)
    for key in (f"orders/{number}" for number in range(25)):
        site.writer.config[key] = "x" * 10_000
        site.remember(key)
        assert len(site.memory.answers) <= 10 and len(site.member.service.notices._by_key) <= 10


@pytest.mark.parametrize(("limit", "value"), [("SUBJECTS_MAX", 50), ("BYTES_MAX", 50 * 309)], ids=["keys", "bytes"])
def test_only_the_keys_beyond_the_limit_query_the_member(site, monkeypatch, limit, value):
    monkeypatch.setattr(local_reads, limit, value)
    monkeypatch.setattr(local_reads, "_FULL_SECONDS", math.inf, raising=False)
    keys = [f"orders/{number}" for number in range(10, 70)]
    site.remember(keys[0])

    def queries_of_a_round():
        return sum(not site.is_local(partial(site.reader.config.get, key)) for key in keys)

    until(lambda: queries_of_a_round() == 10, "a full memory")
    assert [queries_of_a_round() for _ in range(3)] == [10, 10, 10]
    for key in keys[0], keys[-1]:
        site.writer.config[key] = 1
        assert site.reader.config[key] == 1


@pytest.mark.parametrize("method", ["get", "items"])
def test_the_names_of_empty_answers_count_as_bytes(site, monkeypatch, method):
    monkeypatch.setattr(local_reads, "BYTES_MAX", 4000)
    monkeypatch.setattr(local_reads, "_FULL_SECONDS", 0.0)
    for number in range(12):
        read = partial(getattr(site.reader.config, method), f"{number:0500}")
        until(partial(site.is_local, read), "a local read")
        assert len(site.memory.answers) <= 8


def test_a_large_range_is_read_whole_each_time(site):
    for number in range(10):
        site.writer.config[f"large/{number}"] = "x" * 60_000
    site.remember("flags/a")
    for _ in range(4):
        assert not site.is_local(partial(site.reader.config.items, "large/"))
        assert len(site.reader.config.items("large/")) == 10


def test_an_async_read_needs_no_thread(site, monkeypatch):
    async def main():
        async with coord.aio.open(**site.settings) as here:
            site.reader = here.sync
            await asyncio.to_thread(site.remember, "flags/a", "absent")
            with monkeypatch.context() as patch:
                patch.setattr(Bridge, "submit", None)
                assert await here.config.get("flags/a", timeout=1) == (await here.config.entry("flags/a")).value == 1
                assert await here.config.get("absent", 7) == 7
                other_task = asyncio.create_task(asyncio.sleep(0))
                for _ in range(3):
                    await here.config.get("absent")
                assert other_task.done()
            await asyncio.to_thread(site.writer.config.put, "flags/a", 2)
            assert await here.config.get("flags/a") == 2
        with pytest.raises(coord.ClosedError):
            await here.config.get("flags/a")

    asyncio.run(main())


GREENLET = """
import gevent.monkey; gevent.monkey.patch_all()
import sys, coord, greenlet

with coord.from_env(data_dir=sys.argv[1]) as here:
    for value in range(3):
        here.config["flags/a"] = value
        switches = [None]
        greenlet.settrace(lambda *event: switches.append(event))
        while switches:
            switches.clear()
            assert here.config["flags/a"] == value
    other_greenlet = gevent.spawn(int)
    for _ in range(1000):
        here.config["flags/a"]
    assert other_greenlet.ready()
"""


def test_local_reads_yield_only_rarely_under_gevent(site):
    pytest.importorskip("gevent")
    command = [sys.executable, "-c", GREENLET, site.settings["data_dir"]]
    done = subprocess.run(command, capture_output=True, text=True, timeout=LONG_WAIT)
    assert done.returncode == 0 and "Traceback" not in done.stderr, done.stderr
