"""Starting and stopping a coordinator, and what its calls do before and after."""

import pickle
import re
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

import coord
from coord._features.calls.caller import caller_of
from real.conformance.deployment import OPTIONS
from real.conformance.holds import sync
from support.waiting import MAX_WAIT, until
from support.whole_map import all_keys

COVERS = (coord.Node, coord.Client)


def calls(entry, here):
    """Return calls that need a running coordinator."""
    cfg = here.config
    everywhere = [
        lambda: cfg["k"],
        lambda: cfg.get("k"),
        lambda: "k" in cfg,
        lambda: len(cfg),
        lambda: cfg.items(),
        lambda: cfg.snapshot(),
        lambda: cfg.revision,
        lambda: cfg.age(),
        lambda: cfg.put("k", 1),
        lambda: cfg.update("k", lambda value: 1),
        lambda: cfg.get("k", linearizable=True),
        lambda: cfg.get("k", min_revision=10**6),
        lambda: cfg.watch(),
        lambda: here.status(),
        lambda: here.wait_ready(),
        lambda: here.session.beat(),
        lambda: here.lock("lock").acquire(),
        lambda: here.lock("lock").describe(),
        lambda: here.election("election").leader(),
        lambda: here.party("party").join(),
        lambda: here.counter("counter").add(),
        lambda: here.barrier("barrier").wait(),
    ]
    synchronous = [lambda: cfg.put_async("k", 1)]
    on_members = [
        lambda: here.cluster.members(),
        lambda: here.cluster.leader(),
        lambda: here.register("register").get(),
        lambda: here.decide("decision", 1),
        lambda: here.transactions.in_doubt(),
    ]
    return everywhere + ([] if entry.is_aio else synchronous) + ([] if entry.is_external else on_members)


def test_name_group_and_options(entry, here):
    assert here.name.startswith("c-") if entry.is_open else here.name in ("c", "here")
    assert here.group.startswith("group-") if entry.is_external else here.group == "coord"
    assert here.options == OPTIONS
    assert here.group in repr(here)


@pytest.mark.not_on("single", "node", "process", "aio")
def test_a_client_names_its_member(entry, deployment, here):
    servers = re.findall(r"127\.0\.0\.1:\d+", deployment.address) if entry.is_external else deployment.members
    assert here.home in servers


def test_the_default_timeout_may_be_set(here, cfg):
    assert here.default_timeout == OPTIONS.default_timeout
    for wrong in (None, -1, float("nan"), "1"):
        with pytest.raises(ValueError, match="default_timeout"):
            here.default_timeout = wrong
    here.default_timeout = 0
    with pytest.raises(coord.Unavailable):
        cfg.put("k", 1)
    assert cfg.get("k", linearizable=True, timeout=MAX_WAIT) is None
    here.default_timeout = OPTIONS.default_timeout


@pytest.mark.not_on("aio")
def test_a_coordinator_cannot_be_pickled(here):
    for handle in (here, here.config, here.session, here.lock("lock")):
        with pytest.raises(TypeError, match="cannot be pickled"):
            pickle.dumps(handle)


@pytest.mark.not_on("open", "worker", "helper", "fork")
def test_before_the_start_and_after_the_stop(entry, create):
    here = create()
    for call in [*calls(entry, here), here.wait, lambda: here.session.id]:
        with pytest.raises(coord.ClosedError, match="not started"):
            call()
    here.stop()
    here.start().config["k"] = 1
    with pytest.raises(coord.ConfigurationError, match="started"):
        here.start()
    here.stop()
    with pytest.raises(coord.ClosedError, match="stopped"):
        here.start()
    with pytest.raises(coord.ClosedError, match="stopped"), here:
        pass


@pytest.mark.only_on("open", "worker", "helper", "fork")
def test_an_open_handle_starts_at_first_use_and_again_after_a_stop(create, fork):
    here = create()
    here.config["kept"] = 1
    fork()
    here.config.put("ephemeral", 1, ephemeral=True)
    hold = here.lock("lock").acquire()
    session, token = here.session.id, hold.token
    assert here.start().session.id == session, "start() restarted a running handle"
    here.stop()
    with pytest.raises(coord.ClosedError, match="stopped"):
        here.config["kept"]
    with here:
        assert all_keys(here.config, linearizable=True) == ["kept"]
        assert here.session.id != session and not hold.held()
        assert here.lock("lock").acquire().token > token
        assert here.wait(0) is False
    assert here.wait(0) is True


@pytest.mark.smoke
def test_stop_ends_the_session_every_wait_and_every_later_call(entry, here, other, prefix):
    here.config.put("k", 1, ephemeral=True)
    hold, taken = here.lock(prefix).acquire(), other.lock(prefix + "taken").acquire()
    assert here.wait(0.01) is False
    with ThreadPoolExecutor() as pool:
        waiting = pool.submit(here.wait)
        blocked = [
            pool.submit(here.lock(prefix + "taken").acquire),
            pool.submit(here.config.get, "k", min_revision=10**9, timeout=10 * MAX_WAIT),
        ]
        here.stop(float("inf"))
        assert waiting.result(MAX_WAIT) is True
        assert [type(call.exception(MAX_WAIT)) for call in blocked] == [coord.ClosedError] * 2
    here.stop()
    assert (here.wait(), hold.held()) == (True, False)
    if entry.name != "single":  # on `single`, the group has stopped too
        assert other.config.get("k", linearizable=True) is None
        assert taken.held() and other.lock(prefix).acquire(blocking=False)
    for call in calls(entry, here):
        with pytest.raises(coord.ClosedError, match="stopped"):
            call()
    depths = set()
    for _ in range(20):
        with pytest.raises(coord.ClosedError) as caught:
            here.config["k"]
        depths.add(len(caught.traceback))
    # A shared exception would grow by several frames in each call. An async call's own depth can vary by a frame.
    assert max(depths) - min(depths) <= 2, "one exception must not collect the frames of every caller"


def test_a_with_statement_starts_and_stops(create):
    with pytest.raises(ZeroDivisionError), create() as here:
        here.config["k"] = 1 / len(here.config)
    with pytest.raises(coord.ClosedError):
        here.status()


def test_a_callback_may_stop_its_coordinator(here, other):
    written = threading.Event()
    stopped = threading.Event()

    def stop(event):
        written.wait(MAX_WAIT)  # if the only member stops first, the writer may get no response
        here.stop()
        stopped.set()

    here.config.watch("k", callback=stop)
    other.config["k"] = 1
    written.set()
    assert stopped.wait(MAX_WAIT) and here.wait(MAX_WAIT)


def test_the_timeout_of_stop_is_checked_first(here):
    for timeout in (float("nan"), "1"):
        with pytest.raises(ValueError, match="timeout"):
            here.stop(timeout)
    assert here.config.put("k", 1)


def test_a_stop_that_releases_its_locks_does_not_warn(here, prefix, caplog):
    _hold = here.lock(f"{prefix}lock").acquire()
    here.stop(MAX_WAIT)
    assert "confirmed the release" not in caplog.text


def test_a_stop_that_has_no_time_to_release_its_locks_warns(here, prefix, caplog, expire):
    _hold = here.lock(f"{prefix}lock").acquire()
    session = here.session.id
    caller_of(sync(here)).running_loop().stop(0.0)
    until(lambda: "confirmed the release" in caplog.text, "the warning")
    expire(session)
