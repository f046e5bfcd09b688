"""`coord.aio` has the names and parameters of `coord`, except for the differences listed here."""

import inspect
from typing import Any

import pytest

import coord
import coord.aio

#: Special methods that have an async counterpart.
PROTOCOLS = {"__enter__": "__aenter__", "__exit__": "__aexit__", "__next__": "__anext__"}
OPERATORS = {f"__{name}__" for name in ["getitem", "setitem", "delitem", "contains", "len", "iter", "iadd", "isub"]}

#: Names that the async class lacks. Operators cannot be awaited, and tasks replace the methods that return futures.
MISSING = {
    "ConfigMap": {"put_async", "compare_and_set_async", "delete_async", *OPERATORS} - {"__iadd__", "__isub__"},
    "Counter": {"__iadd__", "__isub__"},
    "Party": {"__contains__", "__iter__", "__len__"},
    "Observation": {"__iter__"},
    "Watch": {"__iter__"},
}
#: Names that only the async class has, besides `sync`.
ADDED = {"Coordinator": {"call", "caller", "has_copy", "members"}}
#: The methods that also take `cancel_after`. A thread cannot be cancelled.
CANCELLING = {f"Coordinator.{name}" for name in ["election", "leader_only", "on_leader", "shards"]}
#: The other names of `coord.Watch` are for coord's engine.
WATCH = {"close", "closed", "prefix", "__iter__", *PROTOCOLS.values()}
#: Properties that may block, and so are coroutine functions.
AWAITED_PROPERTIES = {"ConfigMap.revision", "Counter.value"}
#: Required parameters that have a default. The functions reject it, because a release took them as `**options`. Without
#: its function, `on_leader` returns a decorator.
DEFAULTED = {"open": "data_dir", "connect": "addresses", "Coordinator.on_leader": "fn"}


@pytest.fixture(scope="module")
def pairs():
    """A synchronous and an async object of each class."""
    with coord.Node(registry=None) as node:
        makers = {
            "Coordinator": lambda here: here,
            "Barrier": lambda here: here.barrier("b"),
            "Cluster": lambda here: here.cluster,
            "ConfigMap": lambda here: here.config,
            "Counter": lambda here: here.counter("c"),
            "DistributedTransaction": lambda here: here.transaction(),
            "DoubleBarrier": lambda here: here.double_barrier("d", 2),
            "Election": lambda here: here.election("e"),
            "Health": lambda here: here.health(),
            "Lock": lambda here: here.lock("l"),
            "Observation": lambda here: here.election("e").observe(),
            "Party": lambda here: here.party("p"),
            "Register": lambda here: here.register("r"),
            "ScheduleSet": lambda here: here.schedule_set("s")(lambda item: None),
            "Session": lambda here: here.session,
            "Shards": lambda here: here.shards("s", count=1),
            "Transaction": lambda here: here.config.transaction(),
            "Transactions": lambda here: here.transactions,
            "Watch": lambda here: here.config.watch(),
        }
        found = {name: (make(node), make(coord.aio.Coordinator(node))) for name, make in makers.items()}
        # Only a member of a larger group can create a three-phase transaction, so compare the classes instead.
        yield found | {"ThreePhaseTransaction": (coord.ThreePhaseTransaction, coord.aio.ThreePhaseTransaction)}


def names(thing: object) -> set[str]:
    special = {*PROTOCOLS, *PROTOCOLS.values(), *OPERATORS}
    return {name for name in dir(thing) if not name.startswith("_") or (name in special and hasattr(thing, name))}


def parameters(function: Any, defaulted: str = "") -> list[tuple[Any, ...]]:
    return [
        (None if one.kind in (one.VAR_POSITIONAL, one.VAR_KEYWORD) else one.name, one.kind, one.default)
        for one in (
            one.replace(default=one.empty) if one.name == defaulted else one
            for one in inspect.signature(function).parameters.values()
        )
    ]


def test_every_class_with_methods_has_an_async_form(pairs) -> None:
    # Holds never block except to be renewed or released. The others make no calls to a group.
    shared = {"Hold", "Leadership", "Shard", "FenceGuard", "Keys", "Options", "Participant", "MarkableParticipant"}
    classes = {
        name
        for name, thing in ((name, getattr(coord, name)) for name in coord.__all__)
        if inspect.isclass(thing) and not issubclass(thing, Exception | tuple | coord.Coordinator)
        if any(not attribute.startswith("_") for attribute, _ in inspect.getmembers(thing, inspect.isfunction))
    }
    assert classes - shared - {"Job"} == pairs.keys() - {"Coordinator"}
    assert pairs.keys() | {"AsyncJob"} <= set(coord.aio.__all__)


def test_names_match(pairs) -> None:
    for kind, (sync, awaited) in pairs.items():
        wanted = {PROTOCOLS.get(name, name) for name in names(sync)}
        if kind == "Watch":
            wanted &= WATCH
        if kind == "ThreePhaseTransaction":
            wanted.add("id")  # an attribute of the instance
        assert wanted - names(awaited) == MISSING.get(kind, set()), kind
        assert names(awaited) - wanted - {"sync"} == ADDED.get(kind, set()), kind


def test_parameters_match(pairs) -> None:
    for kind, (sync, awaited) in pairs.items():
        for name in names(sync) & names(awaited):
            if f"{kind}.{name}" in AWAITED_PROPERTIES:
                assert inspect.iscoroutinefunction(getattr(awaited, name))
            elif not inspect.isfunction(method := inspect.getattr_static(sync, name)):
                assert not inspect.isfunction(inspect.getattr_static(awaited, name)), (kind, name)
            elif method is not coord.ThreePhaseTransaction.put:  # it rejects any arguments
                ours = inspect.getattr_static(awaited, name)
                found = parameters(ours, DEFAULTED.get(f"{kind}.{name}", ""))
                if f"{kind}.{name}" in CANCELLING:
                    assert found.pop()[:2] == ("cancel_after", inspect.Parameter.KEYWORD_ONLY)
                assert found == parameters(method), (kind, name)


def test_entry_points_match() -> None:
    assert parameters(coord.aio.Node) == parameters(coord.Node)
    assert parameters(coord.aio.open, DEFAULTED["open"]) == parameters(coord.open)
    both = {*parameters(coord.connect), *parameters(coord.Client)}
    assert set(parameters(coord.aio.connect, DEFAULTED["connect"])) == both


def test_required_arguments_are_required() -> None:
    async def job() -> None:
        raise AssertionError("not called")

    for call in (coord.aio.open, coord.aio.connect, lambda: coord.aio.Node().once("job")(job)):
        with pytest.raises(coord.ConfigurationError):
            call()
    with pytest.raises(TypeError, match="needs a period key"):
        coord.Node().once("job")
