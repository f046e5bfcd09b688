"""`coord.open`: one member shared by all processes on a host. Each process gets the full coordinator API."""

import os
from collections.abc import Callable, Mapping, Sequence
from datetime import timedelta
from functools import partial
from typing import Any, Literal

from coord._backends.host import attach_address
from coord._backends.member_config import ALONE, MemberConfig
from coord._backends.second_group import guard_of, guard_start
from coord._backends.shared import SharedBackend
from coord._consensus.security.keys import Keys
from coord._coordinator.coordinator import Coordinator, bounded_timeout
from coord._coordinator.unserved import ask_group
from coord._entry_points.client import Client
from coord._features.calls.caller import Caller
from coord._features.stopping import exits
from coord._features.usage.callbacks import check_sync
from coord._features.usage.forwarding import keywords_of
from coord._settings import setting_warnings
from coord._text.strings import plain
from coord.errors import ConfigurationError
from coord.metrics.default_registry import GLOBAL_REGISTRY, Registry, Unset
from coord.options import Options, options_or_default
from coord.peer_list import DnsName


def open(
    name: str | None = None,
    *,
    data_dir: str | os.PathLike[str],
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
) -> Client:
    """Share one member among the processes on a machine, and return a started client.

    All processes must pass the same arguments. `coord.from_env` describes those that are not listed here. The first
    process to lock `data_dir` runs the member on a background thread, and the others attach through a socket in that
    directory. When that process stops or dies, another process immediately takes over the same member and its data.

    Each process has its own session, locks and watches, and keeps them when the member moves. Call this function in
    each child after the fork, or once before the fork with on_fork="attach".

    name, peers, metrics: apply to the member, in whichever process it runs. If the `metrics` port is in use, a call
        that starts the member raises ConfigurationError. With `lazy`, and in a process that takes over the member, the
        member runs without the port until the port is free.
    process: the name that identifies this process to others. Defaults to `NAME-PID`. A forked child appends its PID.
    cache: as for `coord.Client`.
    join, leave_on_stop: as for `coord.Node`.
    timeout: the limit in seconds for each start, including a lazy start and a forked child's. A call that triggers
        such a start waits only for its own timeout, and the start then continues in the background. During an outage,
        a call with a finite timeout above 30 s repeats the start until that timeout ends.
    on_fork: what happens in a forked child. With "raise", every call raises ForkedError. With "attach", the child
        attaches with its own session. Watches, callbacks, candidates and party memberships continue in the child,
        while locks stay with the parent. The child attaches on first use, at a readiness probe or at `start()`. It
        attaches by itself after a second if it has inherited work that it serves, a candidate, a party membership, a
        `transactions.register` call, or a watch or observer with a callback. It does not do so if the parent had not
        started the handle, if `subprocess` created it, or if `multiprocessing` created it without `serve=True`.
    lazy: defer startup until the first use, which then raises any startup errors. This suits modules that are also
        imported by processes that never use the group. Volunteering for an election does not count as a use.
        `Coordinator.wait` and `Election.run` retry a start that fails because of an outage.
    serve: whether this process runs schedules, leader functions and shard functions. With None it does, unless it is
        known not to be a long-lived worker, like gunicorn's master or a pool process. The environment variable
        COORD_SERVE (1, 0 or auto) takes precedence. With None, a process that is not a worker may still serve its work
        if no other process does. A server's master starts after 15 s, and stops when its preload ends or when other
        processes serve all of its work. A pool process, or the child of RQ or `multiprocessing`, starts after 3 s and
        serves until it exits.

    `start()` does nothing on a running handle. After `stop()`, calling `start()` or entering a `with` statement
    restarts it with a new session. Decorators and handles keep working after a restart, but watches and party
    memberships do not.

    Raises the same errors as `Node`, and Unavailable if no process on this machine serves the member within `timeout`
    seconds. This function does not read COORD_ENDPOINTS, COORD_PEERS or COORD_SEEDS. If one of them is set, the start
    of a machine that is alone raises ConfigurationError. See "Checks at the start" in docs/reference/settings.md.
    """
    opened = Opened(name, data_dir=data_dir, **keywords_of(open, locals()))
    return opened if lazy else opened.start(timeout)


class Opened(Client):
    """The client that `open` returns. The constructor starts nothing."""

    def __init__(
        self,
        name: str | None = None,
        *,
        group: str = "coord",
        options: Options | None = None,
        healthcheck: Callable[[], object] | None = None,
        cache: Sequence[str] = (),
        on_fork: Literal["raise", "attach"] = "raise",
        mode: Literal["auto", "thread", "process"] = "auto",
        lazy: bool = False,
        timeout: float | timedelta = 30.0,
        stop_on_sigterm: bool = False,
        process: str | None = None,
        serve: bool | None = None,
        **member: Any,
    ) -> None:
        """Create the client. Takes the same arguments as `open`."""
        if healthcheck is not None:
            check_sync(healthcheck, "healthcheck")
        config = MemberConfig(name=plain(name), group=plain(group), options=options_or_default(options), **member)
        exits.exit_on_sigterm(stop_on_sigterm)
        if on_fork not in ("raise", "attach"):
            raise ConfigurationError(f'on_fork={on_fork!r}: expected "raise" or "attach"')
        Coordinator.__init__(self, Caller("", config.group, config.options, self.status))
        self._caller.serving.set_argument(serve)
        self._backend = backend = SharedBackend(
            self, config, mode=mode, healthcheck=healthcheck, cache=cache, process=plain(process)
        )
        backend.needs_metrics = not lazy
        self._config = backend.config
        data_dir = str(backend.config.data_dir)
        guard_start(self, config, data_dir)
        if not config.peers and (guard := guard_of(self)):
            guard.finders = [setting_warnings.ignored_by_open]
        new_client = partial(Client, attach_address(data_dir), group=config.group)
        self._caller.serving.ask_group = partial(ask_group, self._caller, new_client, data_dir)
        self._caller.lifecycle.make_restartable(lazy=lazy, attach=on_fork == "attach", timeout=bounded_timeout(timeout))

    def __repr__(self) -> str:
        return f"coord.open({self._config.name or ALONE!r}, data_dir={self._config.data_dir!r}, group={self.group!r})"
