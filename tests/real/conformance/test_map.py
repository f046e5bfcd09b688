"""The config map: what each method does, returns and raises."""

import contextlib
import enum
import math
import threading
from collections.abc import MutableMapping
from dataclasses import replace

import pytest

import coord
from coord._consensus.machine import commands
from coord._consensus.machine.commands import WINDOW
from coord._features.calls.caller import caller_of
from real.conformance.deployment import OPTIONS, is_newest, loop_of
from support.waiting import MAX_WAIT, until

COVERS = (coord.ConfigMap,)

VALUES = [
    None,
    True,
    False,
    0,
    -1,
    2**63,
    -(2**63),
    2**64 - 1,
    0.1,
    -0.0,
    1e308,
    "",
    "ключ \U0001f511",
    b"",
    b"\x00\xff",
    [],
    {},
    [1, [2.5, None], "x", b"y", {"a": [True]}],
    {"nested": {"deep": [{"er": b"bytes"}]}, "": 0},
]


def test_values_round_trip_exactly(cfg):
    for value in VALUES:
        cfg["k"] = value
        assert repr(cfg["k"]) == repr(value)
        assert type(cfg["k"]) is type(value)
        assert repr(cfg.get("k", linearizable=True)) == repr(value)


NOT_STORED = [
    ((1, 2), 'config["k"]: tuple'),
    ({"a": [1, {2, 3}]}, 'config["k"]["a"][1]: set'),
    ({1: 2}, "key of type int"),
    (float("nan"), "nan"),
    (2**64, "64 bits"),
    (..., "ellipsis"),
]


def test_an_unstorable_value_is_rejected_with_its_path(cfg):
    for value, path in NOT_STORED:
        with pytest.raises(ValueError, match="k") as caught:
            cfg["k"] = value
        assert path in str(caught.value)
        assert isinstance(caught.value, coord.UnstorableValue) and isinstance(caught.value, coord.CoordError)
        assert "k" not in cfg


NO_KEYS = [("", ValueError), ("k" * 513, ValueError), ("\ud800", ValueError), (5, TypeError), (None, TypeError)]


def test_invalid_keys_are_rejected(entry, cfg):
    calls = [
        lambda key: cfg.put(key, 1),
        cfg.delete,
        lambda key: cfg.compare_and_set(key, 1, revision=coord.ABSENT),
        lambda key: cfg.transaction().put(key, 1),
        lambda key: cfg.transaction().require_revision(key, 1),
        lambda key: cfg.transaction().require_exists(key),
        lambda key: cfg.transaction().require_empty(key),
    ]
    if not entry.is_aio:
        calls.append(lambda key: cfg.put_async(key, 1))
    for key, error in NO_KEYS:
        for call in calls:
            with pytest.raises(error):
                call(key)
        assert key not in cfg


def test_mutating_a_written_or_returned_value_does_not_change_the_map(cfg):
    value = {"list": [1, 2]}
    cfg["k"] = value
    value["list"].append(3)
    cfg["k"]["list"].append(4)
    cfg.items()[0][1]["list"].append(5)
    entry = cfg.entry("k")
    assert entry is not None
    entry.value["list"].append(6)
    watched = next(iter(cfg.watch("k")))
    watched.value["list"].append(7)
    assert cfg["k"] == cfg.get("k") == {"list": [1, 2]}


def test_listing_reading_and_deleting(cfg):
    cfg["b/2"], cfg["a/1"], cfg["b/1"] = 3, 1, 2
    assert len(cfg) == 3
    assert list(cfg) == ["a/1", "b/1", "b/2"] == cfg.keys()
    assert cfg.items() == [("a/1", 1), ("b/1", 2), ("b/2", 3)]
    assert cfg.values() == [1, 2, 3]
    assert cfg.items(prefix="b/") == [("b/1", 2), ("b/2", 3)]
    assert cfg.keys(prefix="b/") == ["b/1", "b/2"]
    assert cfg.values(prefix="b/") == [2, 3]
    assert "a/1" in cfg and "nope" not in cfg and 5 not in cfg
    del cfg["a/1"]
    assert "a/1" not in cfg
    with pytest.raises(KeyError, match="a/1"):
        del cfg["a/1"]
    with pytest.raises(KeyError, match="a/1"):
        cfg["a/1"]
    assert cfg.get("a/1") is None
    assert cfg.get("a/1", 7) == 7
    cfg["none"] = None
    assert cfg.get("none", 7) is None
    assert len(cfg) == 3


@pytest.mark.not_on("aio")
def test_it_is_a_mutable_mapping_that_cannot_be_cleared(cfg):
    assert isinstance(cfg, MutableMapping)
    cfg["b"], cfg["a"] = 2, 1
    assert cfg == {"a": 1, "b": 2}
    with pytest.raises(TypeError, match="the whole group's config"):
        cfg.clear()
    assert len(cfg) == 2


def test_revision_created_version(entry, cfg):
    assert cfg.revision == 0 or entry.name != "single", "the other groups have a history"
    assert cfg.entry("k") is None
    first = cfg.put("k", 1)
    second = cfg.put("k", 2)
    other = cfg.put("other", 0)
    assert 0 < first < second < other
    assert is_newest(entry, cfg, other)
    assert cfg.entry("k") == coord.Entry("k", 2, second, first, 2, 0)
    assert cfg.delete("k") is True
    assert cfg.delete("k") is False
    assert other < cfg.revision
    third = cfg.put("k", 3)
    assert cfg.entry("k", linearizable=True) == coord.Entry("k", 3, third, third, 1, 0)


@pytest.mark.smoke
def test_compare_and_set(cfg):
    first = cfg.compare_and_set("k", 1, revision=coord.ABSENT)
    with pytest.raises(coord.Conflict) as caught:
        cfg.compare_and_set("k", 2, revision=coord.ABSENT)
    assert (caught.value.key, caught.value.entry) == ("k", cfg.entry("k"))
    second = cfg.compare_and_set("k", 2, revision=first)
    with pytest.raises(coord.Conflict):
        cfg.compare_and_set("k", 3, revision=first)
    assert cfg["k"] == 2
    with pytest.raises(coord.Conflict):
        cfg.delete("k", revision=first)
    assert cfg.delete("k", revision=second) is True
    with pytest.raises(coord.Conflict) as caught:
        cfg.compare_and_set("k", 3, revision=second)
    assert (caught.value.key, caught.value.entry) == ("k", None)
    assert "k" not in cfg
    assert cfg.delete("k", revision=coord.ABSENT) is False
    for revision in (-1, 1.5, None, True, "1", 2**63):
        with pytest.raises(ValueError, match="revision"):
            cfg.compare_and_set("k", 1, revision=revision)


@pytest.mark.not_on("aio")
def test_each_of_many_large_conflicts_carries_the_entry(cfg):
    """The group stores only a limited amount of values with its replies. Every conflict must still have its entry."""
    value = b"v" * 60_000
    revision = cfg.put("k", value)
    futures = [cfg.compare_and_set_async("k", 1, revision=coord.ABSENT) for _ in range(60)]
    for future in futures:
        conflict = future.exception(MAX_WAIT)
        assert isinstance(conflict, coord.Conflict)
        assert conflict.entry.value == value
        assert conflict.entry.revision == revision


def test_setdefault_writes_nothing_for_an_existing_key(cfg, other, monkeypatch):
    other.config["k"] = [1]
    monkeypatch.setattr(commands, "put", lambda *arguments: pytest.fail("a write was sent"))
    assert cfg.setdefault("k", 2) == [1]
    with pytest.raises(coord.UnstorableValue):
        cfg.setdefault("k", {2})


def test_setdefault_and_pop(cfg):
    assert cfg.setdefault("k", 1) == 1
    assert cfg.setdefault("k", 2) == 1
    assert cfg.pop("k") == 1
    assert cfg.pop("k", 5) == 5
    with pytest.raises(KeyError):
        cfg.pop("k")
    with pytest.raises(TypeError):
        cfg.pop("k", 1, 2)
    cfg["b"], cfg["a"] = 2, 1
    assert [cfg.popitem(), cfg.popitem()] == [("a", 1), ("b", 2)]
    with pytest.raises(KeyError):
        cfg.popitem()


def test_pop_gives_each_value_to_one_caller(size, cfg):
    taken, count = [], size(50)

    def work():
        while True:
            try:
                taken.append(cfg.popitem()[1])
            except KeyError:
                return

    for number in range(count):
        cfg[f"job/{number}"] = number
    threads = [threading.Thread(target=work) for _ in range(4)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert sorted(taken) == list(range(count))


def test_update_loses_nothing(size, cfg):
    count = size(25)

    def work():
        for _ in range(count):
            cfg.update("count", lambda value: value + 1, default=0)

    threads = [threading.Thread(target=work) for _ in range(4)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert cfg["count"] == 4 * count
    assert cfg.update("count", lambda value: value * 2) == 8 * count


def test_update_lets_the_functions_error_through(entry, cfg):
    cfg["k"] = 1
    with pytest.raises(ZeroDivisionError):
        cfg.update("k", lambda value: value / 0)
    with pytest.raises(RuntimeError if entry.is_aio else StopIteration):  # no coroutine can raise StopIteration
        cfg.update("k", lambda value: next(iter(())))
    with pytest.raises(ValueError, match="tuple"):
        cfg.update("k", lambda value: (value,))
    assert cfg["k"] == 1


def test_a_snapshot_never_changes(cfg):
    cfg["a"] = [1]
    snapshot = cfg.snapshot()
    cfg["a"], cfg["b"] = [2], 1
    assert snapshot == {"a": [1]}
    with pytest.raises(TypeError):
        snapshot["a"] = 5


def test_an_entry_reports_its_remaining_ttl(cfg):
    cfg["stays"] = 1
    cfg.put("passes", 1, ttl=2 * MAX_WAIT)
    until(lambda: cfg.entry("passes").expires, "the group's time is known")
    assert MAX_WAIT < cfg.entry("passes", linearizable=True).expires < 3 * MAX_WAIT
    assert cfg.entry("stays").expires is None


def test_a_ttl_ends_a_key(cfg):
    cfg.put("lives", 1, ttl=0.05)
    cfg["stays"] = 1
    cfg.put("cleared", 1, ttl=0.05)
    cfg.put("cleared", 2)
    until(lambda: "lives" not in cfg, "the end of a key")
    cfg.get("stays", linearizable=True)
    assert cfg.snapshot() == {"stays": 1, "cleared": 2}
    for ttl in (0, -1, float("nan"), float("inf"), "1"):
        with pytest.raises(ValueError, match="ttl"):
            cfg.put("k", 1, ttl=ttl)


def test_an_ephemeral_key_names_its_session(cfg):
    cfg.put("k", 1, ephemeral=True)
    entry = cfg.entry("k")
    assert entry is not None and entry.session != 0
    cfg["k"] = 2
    again = cfg.entry("k")
    assert again is not None and again.session == entry.session, "a plain put keeps the owner"


def test_quotas(entry, create):
    options = replace(OPTIONS, max_value_bytes=1000, max_transaction_bytes=2000, max_keys=3, max_state_bytes=1 << 16)
    with create(options) as here:
        cfg = here.config

        def refuses_a_large_value():
            with contextlib.suppress(coord.QuotaExceeded):
                return not cfg.put("exact", b"x" * 998)
            return True

        # The leader writes the limits to the log shortly after its election.
        until(refuses_a_large_value, "the limits")
        cfg["exact"] = b"x" * 997
        with pytest.raises(coord.QuotaExceeded, match="value_bytes=1000"):
            cfg["big"] = b"x" * 998
        t = cfg.transaction()
        for key in "abc":
            t.put(key, b"x" * 990)
        with pytest.raises(coord.QuotaExceeded, match="transaction_bytes=2000"):
            t.commit()
        with pytest.raises(coord.QuotaExceeded, match="max_batch_bytes"):
            cfg["huge"] = b"x" * 1_500_000
        if not entry.is_aio:
            with pytest.raises(coord.QuotaExceeded, match="max_batch_bytes"):
                cfg.put_async("huge", b"x" * 1_500_000)
        if entry.is_etcd:  # the etcd backend does not enforce max_keys
            return
        cfg["a"], cfg["b"] = 1, 2
        with pytest.raises(coord.QuotaExceeded, match="keys=3"):
            cfg["c"] = 3
        if not entry.is_aio:
            assert isinstance(cfg.put_async("c", 3).exception(MAX_WAIT), coord.QuotaExceeded)
        del cfg["a"]
        cfg["c"] = 3
        assert cfg.keys() == ["b", "c", "exact"]


def test_a_value_far_above_the_limit_is_refused(here, cfg, prefix):
    huge = [[bytes(1000)] * 100] * 100
    for write in (lambda: cfg.put(prefix, huge), lambda: cfg.update(prefix, lambda old: huge)):
        with pytest.raises(coord.QuotaExceeded, match="every limit"):
            write()
    with pytest.raises(coord.ConfigurationError, match="far above the limit of 4096"):
        here.election(prefix, value=huge)
    assert cfg.get(prefix) is None


def test_timeouts_are_checked_and_zero_is_allowed(cfg):
    for timeout in (-1, float("nan"), "1", True):
        with pytest.raises(ValueError, match="timeout"):
            cfg.put("k", 1, timeout=timeout)
        with pytest.raises(ValueError, match="timeout"):
            cfg.get("k", linearizable=True, timeout=timeout)
    cfg["k"] = 0
    # Zero seconds are too short for some of these, and just enough for others; none may fail in any other way.
    for call in (
        lambda: cfg.update("k", lambda value: value + 1, timeout=0),
        lambda: cfg.get("k", linearizable=True, timeout=0),
        lambda: cfg.put("k", 5, timeout=0),
    ):
        with contextlib.suppress(coord.Unavailable, coord.OutcomeUnknown):
            call()
    assert cfg.get("k", linearizable=True) in (0, 1, 5)


def test_min_revision(entry, cfg):
    revision = cfg.put("k", 1)
    assert cfg.get("k", min_revision=revision, max_age=math.inf, timeout=0 if entry.is_member else None) == 1
    with pytest.raises(coord.Unavailable, match="Timed out waiting for revision" if entry.is_member else None):
        cfg.get("k", min_revision=revision + 10**6, timeout=0.05)
    # Other log entries, such as the end of an earlier test's session, have revisions too.
    got, wanted, written = [], revision + 5, {revision: 1}
    reader = threading.Thread(target=lambda: got.append(cfg.get("k", min_revision=wanted)))
    reader.start()
    while max(written) < wanted:
        written[cfg.put("k", len(written) + 1)] = len(written) + 1
    reader.join()
    assert got[0] >= written[max(each for each in written if each <= wanted)]
    for wrong in ("5", -1, 1.0):
        with pytest.raises(ValueError, match="revision"):
            cfg.get("k", min_revision=wrong)
    assert cfg["k"] == len(written), "a read failed after the invalid arguments"


def test_the_age_of_the_copy_is_bounded(cfg):
    cfg["k"] = 1
    assert cfg.get("k", max_age=MAX_WAIT) == 1
    until(lambda: 0.0 <= cfg.age() < 20.0, "a confirmed copy")


@pytest.mark.not_on("aio")
def test_futures(entry, cfg, size):
    count = size(3 * WINDOW)
    puts = [cfg.put_async("k", number) for number in range(count)]
    revisions = [future.result(MAX_WAIT) for future in puts]
    assert revisions == sorted(set(revisions)), "the writes were reordered"
    assert cfg["k"] == count - 1
    swapped = cfg.compare_and_set_async("k", 1, revision=revisions[-1]).result(MAX_WAIT)
    assert swapped == cfg.entry("k").revision and is_newest(entry, cfg, swapped)
    assert isinstance(cfg.compare_and_set_async("k", 1, revision=coord.ABSENT).exception(MAX_WAIT), coord.Conflict)
    assert cfg.delete_async("k").result(MAX_WAIT) is True
    assert cfg.delete_async("k").result(MAX_WAIT) is False
    assert not cfg.put_async("k", 1).cancel(), "a write in flight cannot be cancelled"


@pytest.mark.not_on("aio")
def test_callbacks_of_futures_run_in_order_on_the_callback_thread(here, cfg):
    threads = set()
    order = []
    done = threading.Event()

    def note(number):
        threads.add(threading.current_thread().name)
        order.append(number)
        if number == 99:
            done.set()
        raise ValueError("callbacks may raise")

    # The first callback blocks the callback thread until all the other callbacks have been added.
    gate = threading.Event()
    cfg.put_async("k", 0).add_done_callback(lambda _: gate.wait(MAX_WAIT))
    for number in range(100):
        cfg.put_async("k", number).add_done_callback(lambda _, number=number: note(number))
    gate.set()
    assert done.wait(MAX_WAIT)
    assert order == list(range(100))
    assert threads == {f"coord-callbacks-{here.name}"}


@pytest.mark.not_on("aio")
def test_a_callback_may_wait_for_anything(entry, cfg):
    """A call from a callback must not wait for the thread it runs on."""
    results = []
    done = threading.Event()

    def work(_):
        cfg["a"] = 1
        results.append(cfg.put_async("b", 2).result(MAX_WAIT))
        results.append(cfg.get("a", linearizable=True))
        done.set()

    cfg.put_async("k", 1).add_done_callback(work)
    assert done.wait(MAX_WAIT)
    assert results == [cfg.entry("b").revision, 1]
    assert is_newest(entry, cfg, results[0])


def test_many_threads_share_one_map(size, cfg):
    failed, count = [], size(50)

    def work(name):
        try:
            for number in range(count):
                cfg[name] = number
                assert cfg[name] == number, "a thread did not read its own write"
        except BaseException as error:
            failed.append(error)

    threads = [threading.Thread(target=work, args=(f"t{number}",)) for number in range(8)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert failed == []
    assert cfg.values() == [count - 1] * 8


@pytest.mark.parametrize("linearizable", [False, True])
def test_entries(here, linearizable):
    revisions = {key: here.config.put(key, [key]) for key in ("k2", "k", "l")}
    found = here.config.entries("k", linearizable=linearizable)
    assert [(one.key, one.value, one.revision) for one in found] == [(k, [k], revisions[k]) for k in ("k", "k2")]


def test_delete_prefix(entry, here):
    config = here.config
    for key in ("p", "p/", "p/a", "p/b", "p0"):
        last_put = config.put(key, 1, ephemeral=key == "p/b")
    watch = config.watch(initial=False, timeout=MAX_WAIT)
    assert config.delete_prefix("p/") == 3
    (revision,) = {next(watch).revision for _ in range(3)}
    assert revision > last_put and is_newest(entry, config, revision)
    assert (config.keys(), config.delete_prefix("p/")) == (["p", "p0"], 0)


def test_bad_arguments(cfg):
    for ttl in (None, 0, -1, float("nan"), "1"):
        with pytest.raises(ValueError, match="ttl="):
            cfg.renew("k", ttl)
    with pytest.raises(ValueError, match="the whole group's config"):
        cfg.delete_prefix("")
    with pytest.raises(ValueError, match="0 bytes"):
        cfg.watch(exact=True)
    with pytest.raises(TypeError, match="on_end"):
        cfg.watch(on_end=1)


@pytest.mark.only_on("cache")
@pytest.mark.parametrize("deleted", ["p/", "p/a/"])
def test_a_stale_cache_is_not_read_after_delete_prefix(here, deleted, monkeypatch):
    revision, view = here.config.put("p/a/1", 1), caller_of(here).view
    until(lambda: view.caches.copy_of("p/a", revision), "the cache has the key")
    monkeypatch.setattr(view.remote.subscriptions, "on_changes", lambda message: None)
    here.config.delete_prefix(deleted)
    assert "p/a/1" not in here.config


@pytest.mark.needs("renewal with another ttl")
def test_renew_changes_only_the_expiry(here):
    config = here.config
    with pytest.raises(coord.Conflict, match="absent"):
        config.renew("k", 1)
    revision = config.put("k", 1, ttl=1000)
    before, watch = config.entry("k"), config.watch("k", initial=False, conflate=False, timeout=MAX_WAIT)
    for wrong in (revision + 1, coord.ABSENT):
        with pytest.raises(coord.Conflict):
            config.renew("k", 0.001, revision=wrong)
    config.renew("k", 5000, revision=revision)
    assert config.entries("k") == [before]
    assert 4000 < until(lambda: config.entries("k")[0].expires, "the group's time is known") < 6000
    config.renew("k", 0.001)
    assert next(watch).kind == "delete"


def test_a_key_is_renewed_with_its_own_ttl(cfg):
    revision = cfg.put("k", 1, ttl=1000)
    cfg.renew("k", 1000, revision=revision)
    assert cfg.entry("k", linearizable=True).revision == revision


@pytest.mark.needs("ephemeral key with a ttl")
def test_an_ephemeral_key_may_have_a_ttl(cfg):
    cfg.put("k", 1, ephemeral=True, ttl=0.05)
    until(lambda: "k" not in cfg, "the end of the key")


def test_an_ephemeral_key_of_another_session_cannot_be_changed(cfg, other):
    revision = other.config.put("k", 1, ephemeral=True)
    for change in (
        lambda: cfg.put("k", 2),
        lambda: cfg.put("k", 2, ephemeral=True),
        lambda: cfg.compare_and_set("k", 2, revision=revision),
        lambda: cfg.update("k", lambda value: 2),
        lambda: cfg.renew("k", 1000),
    ):
        with pytest.raises(coord.Conflict) as caught:
            change()
        assert caught.value.key == "k"
    assert cfg.setdefault("k", 2) == 1
    other.stop()
    assert cfg.get("k", linearizable=True) is None


@pytest.mark.parametrize("key", ["k", "uncached"])
@pytest.mark.smoke
def test_reads_include_the_writes_of_others_on_request(cfg, other, key):
    reads = [
        lambda revision: cfg.get(key, linearizable=True),
        lambda revision: cfg.get(key, min_revision=revision),
        lambda revision: cfg.entry(key, min_revision=revision).value,
        lambda revision: cfg.values(key, linearizable=True)[0],
        lambda revision: cfg.items(key, linearizable=True)[0][1],
        lambda revision: cfg.entries(key, linearizable=True)[0].value,
        lambda revision: cfg.update(key, lambda value: value),
        lambda revision: cfg.setdefault(key),
    ]
    for number, read in enumerate(reads):
        revision = other.config.put(key, number)
        assert read(revision) == number
        assert cfg.get(key, max_age=math.inf) == number, "the copy never goes back"
        assert cfg.revision >= revision


@pytest.mark.smoke
@pytest.mark.not_on("cache")
def test_a_plain_read_sees_what_another_coordinator_has_just_written(cfg, other):
    for number in range(10):
        other.config["k"] = number
        assert cfg["k"] == cfg["k"] == number  # a worker may remember a repeated read
        other.config[f"p/{number}"] = number
        assert len(cfg.keys("p/")) == number + 1


def test_pop_sees_what_another_coordinator_has_just_written(cfg, other):
    for number in range(10):
        other.config["k"] = number
        assert cfg.pop("k") == number
        other.config["k"] = number
        assert cfg.popitem() == ("k", number)


def test_keys_are_ordered_and_matched_by_code_point(cfg):
    keys = [
        "k",
        "k\x00",
        "k ",
        "k%2F",
        "k/",
        "k/../x",
        "k\x7f",
        "k\xe9",
        "k\uffff",
        "k\U0010ffff",
        "k" + "\U0010ffff" * 127,
    ]
    with cfg.transaction() as t:
        for key in reversed(keys):
            t.put(key, key)
    assert cfg.keys() == cfg.values("k") == keys
    for start in keys:
        assert cfg.keys(start) == [key for key in keys if key.startswith(start)]
    assert cfg.delete_prefix("k\U0010ffff") == 2
    assert cfg.keys() == keys[:-2]


def test_invalid_keys_are_absent(cfg):
    cfg["k"] = 1
    for key in ("", "k" * 513, "\ud800", 5, None, b"k"):
        assert (cfg.get(key), cfg.get(key, 7, linearizable=True), cfg.entry(key)) == (None, 7, None)
        with pytest.raises(KeyError):
            cfg[key]
    for start in ("k" * 513, "\ud800"):
        assert (cfg.keys(start), cfg.items(start), cfg.entries(start)) == ([], [], [])


def test_a_prefix_must_be_a_string(cfg):
    cfg["k"] = 1
    for start in (5, b"k"):
        for call in (cfg.keys, cfg.items, cfg.values, cfg.entries, cfg.delete_prefix, cfg.watch):
            with pytest.raises(TypeError):
                call(start)
    assert cfg.keys(None) == ["k"]


def test_a_key_of_a_str_subclass_is_its_plain_value(cfg):
    class Setting(str, enum.Enum):  # noqa: UP042 - unlike a StrEnum, it formats as its name
        POOL = "k/pool"

    with cfg.watch(Setting.POOL, timeout=MAX_WAIT) as watch:
        cfg[Setting.POOL] = 1
        assert type(next(watch).key) is str
    assert cfg["k/pool"] == cfg[Setting.POOL] == cfg.get(Setting.POOL, linearizable=True) == 1
    assert [(type(key), key) for key in cfg.keys(Setting.POOL)] == [(str, "k/pool")]
    assert cfg.update(Setting.POOL, lambda value: value + 1) == cfg.pop(Setting.POOL) == 2


def test_max_age_is_checked(cfg):
    for wrong in (float("nan"), "1"):
        with pytest.raises(ValueError, match="max_age"):
            cfg.get("k", max_age=wrong)


@pytest.mark.only_on("connect", "cache")
def test_expires_is_correct_if_a_previous_leader_reported_a_later_time(here, cfg):
    cfg.put("k", 1, ttl=1000)
    loop = loop_of(here)
    loop.engine.cluster_time += 86_400 * 10**9
    loop.post(loop.engine.own.renew_now)
    assert until(lambda: cfg.entry("k").expires, "the time of the present leader") > 800
