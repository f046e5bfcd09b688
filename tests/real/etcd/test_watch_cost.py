"""What a watch on etcd downloads, where it resumes, and when it replaces its connection."""

import re
import subprocess
from queue import SimpleQueue

import pytest

from coord._backends.etcd import feed, feeds, kv
from coord._backends.etcd.feed import WatchFeed
from coord._backends.etcd.layout import Layout
from support.etcd_servers import Etcd, program
from support.waiting import MAX_WAIT, until


def only_feed(client):
    (found,) = client._caller.loop.engine.watches
    return found


def record_watch_requests(client, monkeypatch):
    watch, starts = client._backend._gateway.watch, []

    def record(request):
        starts.append(int(request["create_request"]["start_revision"]))
        return watch(request)

    monkeypatch.setattr(client._backend._gateway, "watch", record)
    return starts


def record_values(monkeypatch):
    """Return a list that gets each value of the config map that a client downloads."""
    pair_of, values = kv.pair_of, []

    def record(found):
        pair = pair_of(found)
        if b"/config/" in pair.key and pair.value:
            values.append(pair.value)
        return pair

    monkeypatch.setattr(kv, "pair_of", record)
    return values


@pytest.fixture(scope="module")
def notifying_etcd():
    usage = subprocess.run([program("etcd", "etcd-server"), "--help"], capture_output=True, text=True, timeout=MAX_WAIT)
    flag = min(re.findall(r"--[a-z-]*watch-progress-notify-interval", usage.stdout + usage.stderr), key=len)
    with Etcd(1, "--unsafe-no-fsync", f"{flag}=100ms") as etcd:
        yield etcd


@pytest.mark.parametrize("conflate", [True, False])
def test_a_quiet_watch_resumes_from_its_last_progress_notification(notifying_etcd, group, monkeypatch, conflate):
    relay, config = notifying_etcd.relay(), notifying_etcd.connect(group=group).config
    client = notifying_etcd.connect(relay.address, group=group)
    watch = client.config.watch("quiet/", conflate=conflate, timeout=MAX_WAIT)
    revision = config.put("other", 1)
    until(lambda: only_feed(client)._revision >= revision, "a progress notification")
    starts = record_watch_requests(client, monkeypatch)
    relay.cut()
    notifying_etcd.call("kv/compaction", revision=revision, physical=True)
    config["quiet/k"] = 1
    relay.heal()
    assert next(watch).key == "quiet/k" and starts[0] >= revision


def test_progress_skips_no_event_of_a_watch_that_is_behind(notifying_etcd, group):
    """The message that confirms a watch has the current revision too, but precedes the older events."""
    config = notifying_etcd.connect(group=group).config
    revisions = [config.put("k", number) for number in range(20)]
    watch = config.watch(from_revision=revisions[0], conflate=False, timeout=MAX_WAIT)
    assert [next(watch).revision for _ in revisions] == revisions, "a watch has a gap"


def test_a_silent_watch_keeps_its_connection_while_its_keys_are_unchanged(connect, monkeypatch):
    def count(self, answer):
        check(self, answer)
        checks.append(self._stream)

    check, checks = WatchFeed.reconnect_if_behind, []
    monkeypatch.setattr(WatchFeed, "reconnect_if_behind", count)
    monkeypatch.setattr(feeds, "CHECK_SECONDS", 0.1)
    config = connect("node").config
    config["quiet/a"] = config["quiet/b"] = 1
    with config.watch("quiet/", initial=False):
        config["other"] = 1
        until(lambda: len(checks) >= 3)
    assert all(checks)


def test_a_silent_watch_that_missed_a_delete_reconnects(shared_etcd, group, monkeypatch):
    monkeypatch.setattr(feeds, "CHECK_SECONDS", 0.2)
    relay, swallowed = shared_etcd.relay(), []
    config = shared_etcd.connect(relay.address, group=group).config
    watch = config.watch(timeout=MAX_WAIT)
    config["k"] = 0
    next(watch)
    relay.filter = lambda sent, upward: upward or b"/watch" not in sent or swallowed.append(sent)
    del config["k"]
    until(lambda: swallowed)
    relay.filter = lambda sent, upward: True
    assert next(watch).kind == "delete"


def test_a_watch_request_without_a_response_is_repeated(shared_etcd, group, monkeypatch):
    monkeypatch.setattr(feed, "_CONFIRM_SECONDS", 0.3)
    relay, swallowed = shared_etcd.relay(), []
    config = shared_etcd.connect(relay.address, group=group).config
    relay.filter = lambda sent, upward: upward or b"/watch" not in sent or swallowed.append(sent)
    watch = config.watch(conflate=False, timeout=MAX_WAIT)
    until(lambda: swallowed)
    relay.filter = lambda sent, upward: True
    config["k"] = 1
    assert next(watch).value == 1


def test_a_watch_leaves_a_failed_server_without_waiting_for_a_renewal(shared_etcd, connect, group, monkeypatch):
    relays = {relay.port: relay for relay in (shared_etcd.relay(), shared_etcd.relay())}
    address = "etcd://" + ",".join(f"127.0.0.1:{port}" for port in relays)
    client = shared_etcd.connect(address, group=group)
    engine = client._caller.loop.engine
    until(lambda: engine._renewal_schedule.idle)
    monkeypatch.setattr(engine, "_start_keepalive", lambda: None)
    watch = client.config.watch(conflate=False, timeout=MAX_WAIT)
    failed = relays[client._backend._gateway._server[1]]
    failed.filter = lambda sent, upward: failed.reset()
    failed.reset()
    connect("writer").config["k"] = 1
    assert next(watch).value == 1


def test_reconnects_back_off(shared_etcd, group, monkeypatch):
    failures = SimpleQueue()
    monkeypatch.setattr(feed, "backoff", lambda count, *limits: failures.put(count) or 0.01)
    relay = shared_etcd.relay()
    client = shared_etcd.connect(relay.address, group=group)
    relay.filter = lambda sent, upward: b"/watch" not in sent or relay.reset()
    with client.config.watch():
        assert [failures.get(timeout=MAX_WAIT) for _ in range(3)] == [1, 2, 3]
    relay.heal()


@pytest.mark.parametrize("conflate", [True, False])
def test_a_watch_without_initial_events_downloads_no_existing_values(connect, monkeypatch, conflate):
    config = connect("node").config
    config["watched/old"] = "old"
    config["other"] = 1
    values = record_values(monkeypatch)
    watch = config.watch("watched/", initial=False, conflate=conflate, timeout=MAX_WAIT)
    config["watched/new"] = "new"
    assert next(watch).value == "new" and set(values) == {b'"new"'}


@pytest.mark.parametrize("overtaken", [False, True])
def test_a_watch_downloads_only_changed_values_after_a_compaction(etcd, monkeypatch, overtaken):
    """If a key changes again between the two listings, the watch still delivers a state that existed."""

    def change_again(gateway, span, deadline):
        if overtaken and "max_mod_revision" in span:
            etcd.call("kv/txn", success=[kv.put(Layout("coord").key("w/a"), b'"newer"')])
        return scan(gateway, span, deadline)

    relay, config, scan = etcd.relay(), etcd.connect().config, kv.scan
    for key in "abcdef":
        config[f"w/{key}"] = "old"
    config["other"] = 1
    watch = etcd.connect(relay.address).config.watch("w/", initial=False, timeout=MAX_WAIT)
    relay.cut()
    with config.transaction() as transaction:
        transaction.put("w/a", "new")
        transaction.put("w/b", "new")
        transaction.delete("w/c")
    etcd.call("kv/compaction", revision=config.put("other", 2), physical=True)
    values = record_values(monkeypatch)
    monkeypatch.setattr(kv, "scan", change_again)
    relay.heal()
    events = {event.key: event.value for event in (next(watch), next(watch), next(watch))}
    assert events == {"w/a": "newer" if overtaken else "new", "w/b": "new", "w/c": None}
    assert (b'"old"' in values) == overtaken


def test_a_watch_of_one_key_downloads_no_other_values(connect, monkeypatch):
    config = connect("node").config
    config["user"], config["user/1"] = "old", "other"
    values = record_values(monkeypatch)
    watch = config.watch("user", exact=True, timeout=MAX_WAIT)
    assert next(watch).value == "old"
    config["user/2"], config["user"] = "other", "new"
    assert next(watch).value == "new" and set(values) == {b'"old"', b'"new"'}
