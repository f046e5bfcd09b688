"""Details of shards in virtual time: arguments, retries, limits, closing, forked workers and stale plans."""

from collections.abc import Callable, Iterator
from itertools import pairwise
from typing import Any

import pytest

import coord
from coord._extensions.recipes.shards.worker import WORKERS, Worker
from coord._features.calls.caller import caller_of
from coord._features.elections.candidate import ELECTIONS
from coord._logs import logs
from coord._records import shard_layout
from coord.testing import Group

pytestmark = pytest.mark.quick


@pytest.fixture
def group() -> Iterator[Group]:
    with Group(virtual=True, seed=7) as group:
        yield group


class Recorder:
    """A worker whose function records its shard and returns."""

    def __init__(self, node: coord.Node, **arguments: Any) -> None:
        self.seen: dict[Any, coord.Shard] = {}
        self.shards = node.shards("mail", **arguments)
        self.shards.on_assigned(lambda shard: self.seen.update({shard.item: shard}))

    @property
    def held(self) -> set[Any]:
        return {item for item, shard in self.seen.items() if shard.held()}


def logged(caplog: pytest.LogCaptureFixture, text: str) -> int:
    logs.flush(60)
    return sum(text in record.getMessage() for record in caplog.records)


def put_keys(node: coord.Node, keys: list[str]) -> None:
    for start in range(0, len(keys), 128):
        with node.config.transaction() as change:
            for key in keys[start : start + 128]:
                change.put(key, None)


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        ({}, "got neither"),
        ({"count": 4, "prefix": "a/"}, "got both"),
        ({"count": 1025}, "limit is 1024.*crc32"),
        *[({"count": count}, "from 1 to 1024") for count in (0, -1, True, 2.0, "4")],
        ({"prefix": ""}, "1 to 512"),
        *[({"prefix": prefix}, "overlaps") for prefix in ("co", "coord/", "coord/shards/mail/")],
        ({"count": 1, "name": "a/b"}, "cannot contain"),
        ({"count": 1, "name": "n" * 101}, "1 to 100"),
        ({"count": 1, "stop_timeout": -1}, "stop_timeout"),
        ({"count": 1, "on_stuck": "exit"}, "on_stuck"),
        ({"count": 1, "lock_delay": 61}, "lock_delay"),
    ],
)
def test_invalid_arguments_are_rejected(arguments: dict[str, Any], message: str) -> None:
    with pytest.raises(coord.ConfigurationError, match=message):
        coord.Coordinator().shards(**{"name": "mail", **arguments})


def test_a_name_has_one_synchronous_function_until_it_is_closed() -> None:
    async def coroutine(shard: coord.Shard) -> None: ...

    here = coord.Coordinator()
    first, second = here.shards("mail", count=1), here.shards("mail", count=1)
    with pytest.raises(TypeError):
        first.on_assigned(coroutine)
    assert first.on_assigned(print) is print
    for handle in (first, second):
        with pytest.raises(coord.ConfigurationError, match="already has a function"):
            handle.on_assigned(print)
    assert first.close()
    with pytest.raises(coord.ClosedError):
        first.on_assigned(print)
    assert second.on_assigned(print) is print


def test_a_handle_without_a_function_only_reads(group: Group) -> None:
    reader = group["b"].shards("mail", count=2)
    assert reader.owners() == {0: None, 1: None}
    assert not group["b"].config.keys("coord/")
    Recorder(group["a"], count=2)
    group.run(5)
    assert reader.owners() == {0: "a", 1: "a"}
    assert group["b"].shards("mail", count=1).owners() == {0: None}
    assert not ELECTIONS.get(caller_of(group["a"]))


def test_a_function_is_called_again_with_backoff(group: Group, caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level("DEBUG", "coord")
    calls: list[tuple[float, int]] = []

    @group["a"].shards("mail", count=1).on_assigned
    def work(shard: coord.Shard) -> None:
        calls.append((group.now, shard.token))
        if len(calls) % 2:
            raise OSError

    group.wait_until(lambda: len(calls) == 8, 200)
    assert [round(later[0] - earlier[0]) for earlier, later in pairwise(calls)] == [1, 2, 4, 8, 16, 32, 60]
    assert len({token for _, token in calls}) == 1
    errors = caller_of(group["a"]).running_loop().engine.counters.hook_errors
    assert errors == logged(caplog, "raised an exception") == 4
    assert logged(caplog, "a: owns 'shard:mail/0', token") == 1


def test_a_released_item_is_requested_again(group: Group) -> None:
    worker = Recorder(group["a"], count=1)
    group.wait_until(lambda: worker.held)
    first, token = worker.seen[0], worker.seen[0].token
    first.release()
    group.run(5)
    assert first.stopping.is_set()
    assert worker.shards.owners() == {0: None}
    group.wait_until(lambda: worker.held)
    assert worker.seen[0].token > token


def test_an_item_is_requested_again_if_its_function_sets_stopping(group: Group) -> None:
    tokens: list[int] = []

    @group["a"].shards("mail", count=1).on_assigned
    def work(shard: coord.Shard) -> None:
        tokens.append(shard.token)
        shard.stopping.set()  # as a function does to end its helper threads

    group.wait_until(lambda: len(set(tokens)) == 2, 30)


def test_a_slow_function_keeps_its_lock_and_is_logged(group: Group, caplog: pytest.LogCaptureFixture) -> None:
    node, owners = group["a"], []
    node.config["t/1"] = None
    shards = node.shards("mail", prefix="t/", stop_timeout=2)

    @shards.on_assigned
    def work(shard: coord.Shard) -> None:
        del node.config[shard.item]
        shard.stopping.wait(5)
        shard.lost.wait(3)
        owners.append((shard.stopping.is_set(), shard.held()))

    group.wait_until(lambda: owners)
    group.run(1)
    assert owners == [(True, True)]
    assert logged(caplog, "so the item cannot move") == 1
    assert not node.lock("shard:mail/t/1").locked()


@pytest.mark.parametrize("end", [lambda node, shards: shards.close(), lambda node, shards: node.stop()])
def test_ending_a_worker_hands_over_without_a_delay(group: Group, end: Callable[..., object]) -> None:
    name = group.followers()[0].name
    leaving, staying = Recorder(group[name], count=4), Recorder(group.leader(), count=4)
    group.wait_until(lambda: len(leaving.held) == len(staying.held) == 2)
    end(group[name], leaving.shards)
    assert all(shard.stopping.is_set() and not shard.held() for shard in leaving.seen.values())
    group.wait_until(lambda: len(staying.held) == 4, 1)
    assert leaving.shards.close()


def test_a_function_can_close_its_own_shards(group: Group) -> None:
    shards, results = group["a"].shards("mail", count=1), []
    shards.on_assigned(lambda shard: results.append((shards.close(), shard.held())))
    group.run(10)
    assert results == [(False, True)]
    assert shards.owners() == {0: None}
    assert not WORKERS.get(caller_of(group["a"]))
    assert not group["a"].config.keys(shard_layout.worker_prefix("mail"))


def test_a_new_handle_replaces_one_that_is_still_closing(group: Group) -> None:
    node = group["a"]
    shards, successors = node.shards("mail", count=1), []

    @shards.on_assigned
    def work(shard: coord.Shard) -> None:
        shards.close()
        successors.append(Recorder(node, count=1))

    group.run(10)
    revision = node.config.revision
    group.run(5)
    assert successors[0].held == {0}
    assert node.config.revision == revision
    assert len(WORKERS.get(caller_of(node))) == 1


def test_long_keys_have_distinct_locks_and_need_several_transactions() -> None:
    keys = [f"t/{'ä' * 250}{number:03}" for number in range(100)]
    options = coord.Options(max_value_bytes=8 << 10, max_transaction_bytes=16 << 10)
    with Group(members=1, virtual=True, options=options) as group:
        for key in keys:
            group["a"].config[key] = None
        worker = Recorder(group["a"], prefix="t/")
        group.run(5)
        assert worker.held == set(keys)
        assert worker.shards.owners() == dict.fromkeys(keys, "a")


def test_owners_continue_when_a_prefix_grows_past_the_limit(caplog: pytest.LogCaptureFixture) -> None:
    with Group(members=1, virtual=True) as group:
        node, keys = group["a"], [f"t/z{number}" for number in range(1024)]
        put_keys(node, keys)
        worker = Recorder(node, prefix="t/")
        group.run(4)
        for key in ("t/a", "t/b"):
            node.config[key] = None
            group.run(0.2)
        assert worker.held == set(keys)
        assert [key for key, owner in worker.shards.owners().items() if owner is None] == ["t/a", "t/b"]
        assert logged(caplog, "the limit is 1024") == 1
        del node.config[keys[0]]
        group.run(0.2)
        assert worker.held == {"t/a", *keys[1:]}


def test_invalid_keys_in_the_plan_are_repaired(group: Group) -> None:
    node, worker = group["a"], Recorder(group["a"], count=3)
    group.run(5)
    chunks = node.config.items(shard_layout.chunk_prefix("mail"))
    node.config[chunks[0][0]] = [["x", 1], 5]
    node.config[shard_layout.worker_prefix("mail") + "x/y"] = {"layout": 3}
    group.run(1)
    assert worker.held == {0, 1, 2}
    node.config[shard_layout.plan_key("mail")] = "nonsense"
    group.run(5)
    assert worker.held == {0, 1, 2}
    assert node.config.items(shard_layout.chunk_prefix("mail")) == chunks


def test_a_new_layout_waits_for_the_lock_delay_of_the_old(group: Group, caplog: pytest.LogCaptureFixture) -> None:
    node, dying = group.leader(), group.followers()[0]
    node.config["t/1"] = None
    old = Recorder(dying, count=1, lock_delay=30)
    group.wait_until(lambda: old.held)
    new = Recorder(node, prefix="t/")
    group.partition([dying], [other for other in group.running if other is not dying])
    group.run(35)
    assert not new.seen
    assert logged(caplog, "it uses prefix='t/' while the current plan uses count=1") == 1
    group.wait_until(lambda: new.held == {"t/1"}, 15)


def test_a_lock_from_a_session_without_registration_is_not_used(group: Group, monkeypatch: pytest.MonkeyPatch) -> None:
    """The worker's copy of the plan is stale, as on a client that resumes after a pause."""
    node, calls = group.followers()[0], []
    shards = node.shards("mail", count=1, lock_delay=0)
    shards.on_assigned(lambda shard: calls.append(shard.token))
    group.wait_until(lambda: calls)
    with monkeypatch.context() as patch:
        patch.setattr(Worker, "_plan", lambda self, store, session: None)
        group.lose_lock_now(node)
        group.run(15)
        assert shards.owners() == {0: node.name}
        assert len(set(calls)) == 1
    node.config[shard_layout.key_prefix("mail") + "wake"] = None
    group.wait_until(lambda: len(set(calls)) == 2)
