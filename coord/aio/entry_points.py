"""The asyncio entry points: `Node`, `connect`, `open` and `from_env`. They start nothing, so they are safe to call at
import time."""

import os
from collections.abc import Callable, Mapping, Sequence
from datetime import timedelta
from typing import Literal

from coord._consensus.security.keys import Keys
from coord._entry_points import environment
from coord._entry_points.client import Client
from coord._entry_points.node import OMITTED, Omitted
from coord._entry_points.node import Node as SyncNode
from coord._entry_points.opening import Opened
from coord._features.usage.callbacks import check_callable
from coord._features.usage.forwarding import keywords_of
from coord.aio.bridge import bridge_of
from coord.aio.callbacks import block_on
from coord.aio.coordinator import Coordinator
from coord.metrics.default_registry import GLOBAL_REGISTRY, Registry, Unset
from coord.options import Options
from coord.peer_list import DnsName


def Node(
    name: str | None = None,
    *,
    bind: str | None = None,
    advertise: str | None = None,
    peers: Mapping[str, str] | DnsName | str | None = None,
    data_dir: str | os.PathLike[str] | Omitted | None = OMITTED,
    group: str = "coord",
    options: Options | None = None,
    keys: Keys | None = None,
    registry: Registry | Unset | None = GLOBAL_REGISTRY,
    metrics: int | str | None = None,
    insecure: bool = False,
    healthcheck: Callable[[], object] | None = None,
    expect: int | None = None,
    join: bool = False,
    seeds: Sequence[str] | str | None = None,
    leave_on_stop: bool = False,
    voters: int | None = None,
    on_majority_lost: Literal["wait", "recover"] = "wait",
    mode: Literal["thread", "process"] = "thread",
    stop_on_sigterm: bool = False,
    serve: bool | None = None,
) -> Coordinator:
    """Create a group member, like `coord.Node`. Start it with `async with` or `start`.

    `healthcheck` may be a coroutine function.
    """
    healthcheck = _on_event_loop(healthcheck, lambda: coordinator)
    node = SyncNode(name, **keywords_of(Node, locals()))
    coordinator: Coordinator = Coordinator(node)
    return coordinator


def connect(
    addresses: Sequence[str] | str = (),
    *,
    group: str = "coord",
    name: str | None = None,
    options: Options | None = None,
    cache: Sequence[str] = (),
    timeout: float | timedelta = 30.0,
    keys: Keys | None = None,
    home: Literal["any", "leader"] = "any",
    registry: Registry | None = None,
    metrics: int | str | None = None,
    serve: bool | None = None,
) -> Coordinator:
    """Create a client of a group, like `coord.Client`. Start it with `async with`.

    `addresses` is required, and may be the URL of etcd or PostgreSQL. `timeout` limits the startup, in seconds.
    """
    client = Client(
        addresses,
        group=group,
        name=name,
        options=options,
        cache=cache,
        keys=keys,
        home=home,
        registry=registry,
        metrics=metrics,
        serve=serve,
    )
    return Coordinator(client, timeout=timeout)


def open(
    name: str | None = None,
    *,
    data_dir: str | os.PathLike[str] = "",
    bind: str | None = None,
    advertise: str | None = None,
    peers: Mapping[str, str] | DnsName | str | None = None,
    group: str = "coord",
    options: Options | None = None,
    keys: Keys | None = None,
    registry: Registry | Unset | None = GLOBAL_REGISTRY,
    metrics: int | str | None = None,
    insecure: bool = False,
    healthcheck: Callable[[], object] | None = None,
    expect: int | None = None,
    join: bool = False,
    seeds: Sequence[str] | str | None = None,
    leave_on_stop: bool = False,
    voters: int | None = None,
    on_majority_lost: Literal["wait", "recover"] = "wait",
    cache: Sequence[str] = (),
    on_fork: Literal["raise", "attach"] = "raise",
    mode: Literal["auto", "thread", "process"] = "auto",
    lazy: bool = False,
    timeout: float | timedelta = 30.0,
    stop_on_sigterm: bool = False,
    process: str | None = None,
    serve: bool | None = None,
) -> Coordinator:
    """Return a handle on this machine's shared member. This is the async version of `coord.open`.

    `async with` starts the handle, and can restart it after a stop. `timeout` limits the startup, in seconds. With
    `lazy=True`, the first awaited call also starts the handle. `data_dir` is required. `healthcheck` may be a coroutine
    function.
    """
    healthcheck = _on_event_loop(healthcheck, lambda: coordinator)
    opened = Opened(name, **keywords_of(open, locals()))
    coordinator: Coordinator = Coordinator(opened, timeout=timeout)
    return coordinator


def from_env(
    *,
    data_dir: str | os.PathLike[str] | None = None,
    endpoints: Sequence[str] | str | None = None,
    group: str = "coord",
    name: str | None = None,
    bind: str | None = None,
    advertise: str | None = None,
    peers: Mapping[str, str] | str | None = None,
    seeds: Sequence[str] | str | None = None,
    voters: int | None = None,
    expect: int | None = None,
    on_majority_lost: Literal["wait", "recover"] | None = None,
    keys: Keys | None = None,
    insecure: bool = False,
    options: Options | None = None,
    metrics: int | str | None = None,
    registry: Registry | Unset | None = GLOBAL_REGISTRY,
    stop_on_sigterm: bool = False,
    mode: Literal["auto", "thread", "process"] = "auto",
    healthcheck: Callable[[], object] | None = None,
    serve: bool | None = None,
) -> Coordinator:
    """Return a handle on the deployment that the `COORD_*` variables describe. See `coord.from_env`.

    The first awaited call connects. `async with`, `start()` or a plugin also makes the process run background work.
    `healthcheck` may be a coroutine function.
    """
    healthcheck = _on_event_loop(healthcheck, lambda: coordinator)
    client = environment.from_env(**keywords_of(from_env, locals()))
    coordinator: Coordinator = Coordinator(client)
    return coordinator


def _on_event_loop(
    healthcheck: Callable[[], object] | None, coordinator: Callable[[], Coordinator]
) -> Callable[[], object] | None:
    """Wrap `healthcheck` in a synchronous function that awaits it on the coordinator's event loop."""
    if healthcheck is None:
        return None
    check_callable(healthcheck, "healthcheck")
    return lambda: block_on(healthcheck(), bridge_of(coordinator()).callbacks.event_loop, "healthcheck")
