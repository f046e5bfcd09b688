"""A client's cache may get updates later than its callers get responses. Reads must never be older than a response."""

import threading

import pytest

import coord
from coord._client.remote import engine
from coord._consensus.machine import key_commands
from coord._consensus.wire.client_messages import LockUpdate
from support.waiting import MAX_WAIT, until

# If the cached keys do not change, a member reports its revision to the cache only once per `session_ttl`.
OPTIONS = coord.Options(default_timeout=MAX_WAIT, session_ttl=5 * MAX_WAIT)


@pytest.fixture
def node(directory):
    address = f"ipc://{directory}/a"
    with coord.Node("a", bind=address, peers={"a": address}, data_dir=None, options=OPTIONS, registry=None) as made:
        made.config["db/k"] = 1
        yield made


@pytest.fixture
def client(node, directory, request):
    cache = [getattr(request, "param", "db/")]
    with coord.Client(f"ipc://{directory}/a", options=OPTIONS, cache=cache) as made:
        until(lambda: is_cached(made), "the cache to be loaded")
        yield made


@pytest.fixture
def deliver_updates(client, monkeypatch):
    """An event. The cache's updates are dropped until it is set."""
    delivering, subscriptions = threading.Event(), client._caller.view.remote.subscriptions
    (number,), on_changes = subscriptions._streams, subscriptions.on_changes

    def filtered(message):
        if delivering.is_set() or message.number != number:
            on_changes(message)

    monkeypatch.setattr(subscriptions, "on_changes", filtered)
    return delivering


def is_cached(client):
    return client._caller.view.caches.copy_of("db/", 0) is not None


def conflict(config):
    with pytest.raises(coord.Conflict):
        config.compare_and_set("db/k", 9, revision=1)


def conflict_without_waiting(config):
    assert isinstance(config.compare_and_set_async("db/k", 9, revision=1).exception(), coord.Conflict)


def conflict_with_an_owner(config):
    with pytest.raises(coord.Conflict, match="another live session"):
        config.put("db/k", 9)


def required_absent(config):
    with config.transaction() as transaction:
        transaction.require_revision("db/k", coord.ABSENT)
        transaction.put("other", 1)


def event(config):
    with config.watch("db/k", from_revision=1, conflate=False, timeout=MAX_WAIT) as events:
        assert next(events).value == 1
        assert next(events).value != 1


def watch(config):
    """This watch omits earlier changes, so later reads must include them."""
    config.watch("db/", initial=False).close()


#: Calls whose response reveals that another coordinator has changed or deleted the key.
EITHER = {
    "conflict": conflict,
    "conflict without waiting": conflict_without_waiting,
    "get": lambda config: config.get("db/k", linearizable=True),
    "items": lambda config: config.items("db/", linearizable=True),
    "snapshot": lambda config: config.snapshot(),
    "revision": lambda config: config.revision,
    "len": len,
    "event": event,
    "watch": watch,
}
CHANGED = {**EITHER, "conflict with an owner": conflict_with_an_owner}
DELETED = {
    **EITHER,
    "delete": lambda config: config.delete("db/k"),
    "delete_prefix": lambda config: config.delete_prefix("d"),
    "required absent": required_absent,
}


@pytest.mark.parametrize("call", CHANGED)
def test_a_value_that_is_known_to_have_changed_is_not_read_from_the_cache(node, client, deliver_updates, call):
    node.config.put("db/k", 2, ephemeral=True)
    assert client.config["db/k"] == 1, "the cache was bypassed before the client knew of the change"
    CHANGED[call](client.config)
    assert client.config["db/k"] == 2


def test_the_cache_is_bypassed_after_a_conflict_whose_value_was_fetched(node, client, deliver_updates, monkeypatch):
    monkeypatch.setattr(key_commands, "REPLY_VALUE_BYTES_MAX", 0)
    node.config["db/k"] = 2
    conflict(client.config)
    assert client.config["db/k"] == 2


@pytest.mark.parametrize("news", ["comes", "is lost"])
def test_a_lock_holder_reads_the_writes_of_the_previous_holder(node, client, deliver_updates, news, monkeypatch):
    if news == "is lost":
        monkeypatch.setitem(engine._HANDLERS, LockUpdate, lambda remote, message: None)
    with node.lock("l"):
        node.config["db/k"] = 2
    with client.lock("l"):
        assert client.config["db/k"] == 2
        monkeypatch.undo()


@pytest.mark.parametrize("call", DELETED)
def test_a_key_that_is_known_to_be_deleted_is_not_read_from_the_cache(node, client, deliver_updates, call):
    del node.config["db/k"]
    DELETED[call](client.config)
    assert "db/k" not in client.config
    # The cache is still bypassed after the member has reported the revision of the deletion.
    caches = client._caller.view.caches
    until(lambda: caches._dated_to >= caches._answered_at.value, "the revision")
    assert not is_cached(client)
    deliver_updates.set()
    until(lambda: is_cached(client), "the cache to catch up")
    assert "db/k" not in client.config


def test_a_read_is_at_least_as_new_as_a_watch_event(node, client, deliver_updates):
    with client.config.watch("db/", initial=False, timeout=MAX_WAIT) as events:
        until(lambda: is_cached(client), "the cache to be confirmed as current")
        node.config["db/k"] = 2
        assert next(events).value == client.config["db/k"] == 2


@pytest.mark.parametrize("client", [""], indirect=True)
def test_a_barrier_that_is_missing_from_the_cache_still_blocks(node, client, deliver_updates):
    node.barrier("b").create()
    assert not client.barrier("b").wait(timeout=1.0)


def test_update_retries_after_a_write_that_is_missing_from_the_cache(node, client, deliver_updates):
    def one_more(value):
        if value == 1:
            node.config["db/k"] = 10
        return value + 1

    assert client.config.update("db/k", one_more) == 11


@pytest.mark.parametrize("call", ["delete", "snapshot", "revision"])
def test_the_cache_is_soon_read_again_though_only_other_keys_change(node, client, call):
    del node.config["db/k"]
    until(lambda: "db/k" not in client.config, "the change")
    node.config["other"] = 1
    DELETED[call](client.config)
    until(lambda: is_cached(client), "the cache to be confirmed as current")


def test_a_client_reads_the_ttl_of_its_own_renewal_from_the_cache(client):
    client.config.put("db/k", 2, ttl=3600)
    until(lambda: is_cached(client) and client.config.entry("db/k").expires, "the cache to report the TTL")
    client.config.renew("db/k", 100 * 3600)
    assert is_cached(client)
    assert client.config.entry("db/k").expires > 50 * 3600


def test_the_cache_is_bypassed_after_the_renewal_of_a_value_that_it_lacks(node, client, deliver_updates):
    node.config.put("db/k", 2, ttl=3600)
    client.config.renew("db/k", 3600)
    assert client.config["db/k"] == 2
