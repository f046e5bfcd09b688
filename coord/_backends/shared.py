"""The backend of `coord.open`. Each process is a client, and all processes on a host share one member."""

import os
import random
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import Literal

from coord._backends.client import ClientBackend, process_name
from coord._backends.directory_users import DirectoryUser
from coord._backends.discovery import with_name
from coord._backends.elastic_host import ElasticHost, ElasticSelector
from coord._backends.helper import Helper
from coord._backends.host import Host, attach_address
from coord._backends.host_member import HostMember
from coord._backends.host_selector import HostSelector
from coord._backends.kills import KillCounter
from coord._backends.member_config import MemberConfig, StartPolicy
from coord._backends.metric_readers import WorkerReader
from coord._client.loop import Loop
from coord._client.remote.engine import Remote
from coord._consensus.raft.membership import NAME_BYTES_MAX
from coord._consensus.storage.liveness import LivenessLock
from coord._consensus.wire.version import NEWEST
from coord._coordinator.coordinator import Coordinator
from coord._coordinator.health import Health, WorkerHealth
from coord._durations import deadline_after, time_left
from coord._features.calls.status import Status
from coord._features.elections.local_leader import LocalHost
from coord._features.healthcheck import watch_health
from coord._features.stopping import exits
from coord._logs.logs import Log
from coord._platform.clock import clock
from coord._platform.green_threads import is_gevent_patched
from coord._platform.platforms import HAS_HELPER_PROCESSES, require_posix
from coord._process import stop_limits
from coord._settings.paths import expand_path
from coord.errors import ConfigurationError, CoordError
from coord.metrics import multiprocess_files
from coord.metrics.export import expose, parse_metrics_address
from coord.metrics.shared import Publisher, SharedSource
from coord.options import for_member

_log = Log("coord.host")

#: The share of the time for closing in which the host's member may transfer its Raft leadership.
_HANDOVER_SHARE = 0.3
#: The shares that the end of the session must leave for the member's stop, and for leaving an elastic group. An
#: unresponsive group could otherwise use up all the time.
_MEMBER_SHARE = 0.2
_LEAVE_SHARE = 0.5

MODES = ("auto", "thread", "process")


def check_mode(mode: object) -> None:
    if mode not in MODES:
        raise ConfigurationError(f'mode={mode!r}: expected "auto", "thread" or "process"')


class SharedBackend(ClientBackend):
    """Implements `coord._coordinator.backend.Backend`. The host's member runs in this process or in another one."""

    _host_class: type[Host] = Host

    def __init__(
        self,
        coordinator: Coordinator,
        config: MemberConfig,
        *,
        mode: Literal["auto", "thread", "process"],
        healthcheck: Callable[[], object] | None,
        cache: Sequence[str] = (),
        process: str | None = None,
    ) -> None:
        """Create the backend. See `coord.open` for the arguments."""
        data_dir = config.data_dir
        check_mode(mode)
        if mode == "process":
            require_posix('mode="process"', "Omit the mode to run the member on a thread")
        path = os.fspath(data_dir) if isinstance(data_dir, str | os.PathLike) else None
        if not isinstance(path, str) or not path or "\0" in path:
            raise ConfigurationError(
                f"data_dir={data_dir!r}: expected the path of a directory that this machine's processes share"
            )
        # Other processes may have another working directory.
        self._data_dir = os.path.realpath(expand_path(path))
        self._attach = attach_address(self._data_dir)
        self._mode = mode
        self._configure(replace(config, data_dir=self._data_dir, options=for_member(config.options)))
        own = process_name(config.name) if process is None else process
        super().__init__(coordinator, (self._attach,), name=own, cache=cache, keys=config.keys)
        self._keyless_peer = self._attach
        self._stem = process or config.name
        self._has_name_of_member = False
        if config.voters:
            self._host_class, self.is_elastic = ElasticHost, True
        self._host: Host | None = None
        #: The liveness lock. It shows the member when this process has exited, even if its PID is reused.
        self._liveness: LivenessLock | None = None
        self._user: DirectoryUser | None = None
        self._has_metrics = False
        self._publisher: Publisher | None = None
        if healthcheck is not None:
            self._caller.at_each_start(lambda loop: watch_health(coordinator.session, loop, healthcheck))

    def _configure(self, config: MemberConfig) -> None:
        """Validate the member's settings, and use them for all later starts."""
        attach, mode = self._attach, self._mode
        made = self._wanted = HostMember(attach, config)
        self.config, self._member_name = config, made.name

        def make_helper() -> Helper:
            return Helper(made.name, attach, config)

        def make_member() -> HostMember | Helper:
            return make_helper() if mode == "process" or is_gevent_patched() else HostMember(attach, config)

        self._make_member = make_member
        self._make_helper = make_helper if mode == "auto" and HAS_HELPER_PROCESSES else None

    def take_name_of_member(self) -> None:
        """Give the client the member's name. Use this only if no other process shares the data directory."""
        self._has_name_of_member = True
        room = NAME_BYTES_MAX - len(self._owner_of(""))
        self._caller.rename(self._member_name, self._owner_of(self._member_name[:room]))

    def status(self) -> Status:
        self._caller.running_loop().check()
        assert self._host is not None, "the coordinator has not been started"
        selector = self._view.remote.connection.selector
        if (
            isinstance(selector, ElasticSelector)
            and selector.refusal is not None
            and selector.attached_address is not None
        ):
            return super().status()  # this host has no member yet, or is a spare
        member = self._host.running
        if member is not None:
            try:
                return replace(member.status(), name=self._caller.name)
            except CoordError as error:
                # The member has just ended; the status of another one will do.
                _log.info("%s: the local member did not respond: %s", self._caller.name, error)
        helper = self._host.member
        status = super().status()
        return replace(status, role=helper.status().role) if isinstance(helper, Helper) else status

    def health(self) -> Health:
        return WorkerHealth(self._caller, self._caller.group, lambda: self._view, self._local_host)

    def _local_host(self) -> LocalHost:
        return LocalHost(parse_metrics_address(self.config.metrics), self._data_dir, self._member_name)

    # -- starting and stopping

    def begin_lifetime(self, timeout: float) -> None:
        deadline = deadline_after(clock(), timeout)
        if (named := with_name(self.config)) is not self.config:
            self._configure(named)
            if self._has_name_of_member:
                self.take_name_of_member()
        self._has_metrics = self._wanted.prepare()
        places = self._data_dir, self._attach
        self._host = self._host_class(self._make_member, *places, self._wanted, self._lost, self._make_helper)
        self._host.policy = StartPolicy(needs_metrics=self.needs_metrics)
        try:
            exits.register(self)  # before the member does, so that an exit aborts this start and stops the member last
            self._host.start(timeout)
            self._liveness = LivenessLock(self._data_dir, self._caller.owner.rpartition("~")[2], NEWEST)
            if not self.config.voters:
                self._user = DirectoryUser(self._data_dir, self._host.incarnation, self._caller.options.session_ttl)
            super().begin_lifetime(time_left(deadline, clock()))
        except BaseException as error:
            stops_member = self._host.member is not None
            self.end_lifetime(stop_limits.CLOSE_SECONDS)
            if stops_member:
                self._wanted.record_failed_start(error)
            raise

    def _await_attached(self, loop: Loop, deadline: float) -> bool:
        connection = self._view.remote.connection
        selector = connection.selector
        if not isinstance(selector, ElasticSelector):
            return super()._await_attached(loop, deadline)
        # The group may form only after other hosts have started, so an answer from this host's process is enough.
        if super()._await_attached(loop, min(deadline, loop.clock() + self._caller.options.election_timeout[1])):
            return True
        return bool(loop.when(lambda: connection.address or selector.refusal, deadline))

    def _close(self, deadline: float, *, end_session: bool) -> None:
        host = self._host
        if host is None:
            self._stop_metrics()  # a forked child shows them before it attaches
            return
        timeout = max(0.0, deadline - clock())
        try:
            host.begin_stop()
            if self.is_elastic:  # the member chooses its successor when it leaves
                reserve = min(timeout, stop_limits.LEAVE_SECONDS) * _LEAVE_SHARE
            else:
                reserve = timeout * _MEMBER_SHARE
                host.hand_over(timeout * _HANDOVER_SHARE)
            super()._close(deadline - reserve, end_session=end_session)
        finally:
            host.stop(max(0.0, deadline - clock()))
            exits.unregister(self)  # the start may have failed before it had a loop
            for lock in (self._liveness, self._user):
                if lock is not None and end_session:
                    lock.release()

    def forget_lifetime(self, forked: bool) -> None:
        self._host = self._liveness = self._user = self._publisher = None
        if forked:
            self.needs_metrics = False  # a child starts lazily
        self._take_name(process_name(self._stem) if forked else self._caller.name)

    def _start_metrics(self, loop: Loop) -> None:
        if not self._has_metrics:
            return
        reader = WorkerReader(self._caller, loop)
        loop.periodic_tasks.append(reader.notice_changes)
        if multiprocess_files.is_configured():
            loop.periodic_tasks.append(lambda: _expire_gauges(loop))
        self._publisher = Publisher(self._data_dir, reader, member=False)
        if self._unexpose is None:  # otherwise this is a forked child, and its parent has registered them
            source = SharedSource(self._caller.group, self._member_name, self._data_dir)
            self._unexpose = expose(source, self.config.registry, mirror=False)

    def _stop_metrics(self) -> None:
        super()._stop_metrics()
        publisher, self._publisher = self._publisher, None
        if publisher is not None:
            publisher.close()

    def _lost(self, error: CoordError) -> None:
        """Handle the loss of the data directory. In a single-member group, the group and all locks are lost with it."""
        loop = self._caller.loop
        if loop is not None and loop.running:
            remote = self._view.remote
            loop.post(lambda: remote.end(error) if len(remote.connection.members) == 1 else None)

    def _build(self, loop: Loop, rng: random.Random) -> Remote:
        assert self._host is not None, "the coordinator has not been started"
        remote = super()._build(loop, rng)
        if self._user is not None:
            loop.periodic_tasks.append(self._user.touch)
        selector = ElasticSelector if self.config.voters else HostSelector
        connection = remote.connection
        connection.selector = selector(self._attach, rng, self._host)
        self._host.responded = partial(loop.post, lambda: connection.selector.retry_now())
        self._host.sole_group = lambda: connection.identity.group_number if len(connection.members) == 1 else 0
        if self.config.bind is None and not self.config.voters:
            self._caller.serving.on_change = KillCounter(self._caller, loop, self._data_dir).update
        return remote


def _expire_gauges(loop: Loop) -> None:
    """Remove stale multiprocess gauges during an outage. The member normally does that, but it may be paused."""

    def remove() -> Callable[[], None]:
        with suppress(OSError, KeyError):  # the application may have removed the directory or the variable
            multiprocess_files.remove_expired()
        return lambda: None

    if loop.clock() >= loop.engine.lease.valid_until:
        loop.background(remove)
