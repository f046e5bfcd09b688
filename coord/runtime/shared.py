"""The backend of `coord.open`: a client of the member that the processes of one host share."""

from __future__ import annotations

import os
import random
import threading
from collections.abc import Callable, Sequence
from dataclasses import replace
from typing import Literal

from coord.api.caller import Caller
from coord.api.coordinator import Coordinator
from coord.api.election import stand_again
from coord.api.healthcheck import watch_health
from coord.api.status import Status
from coord.engine.loop import Loop
from coord.engine.view import Reader
from coord.errors import ConfigurationError, CoordError
from coord.options import Options, for_member
from coord.raft.membership import NAME_BYTES_MAX
from coord.remote.engine import Remote
from coord.runtime.client import ClientBackend
from coord.runtime.helper import Helper
from coord.runtime.host import Host, HostMember, HostSelector, attach_address
from coord.runtime.member_config import MemberConfig
from coord.storage.lives import LifeLock
from coord.system import forks
from coord.system.clock import clock
from coord.system.green_threads import instead_of_threads
from coord.system.logs import Log
from coord.system.paths import expand_path
from coord.wire.client_messages import CLIENT_NAME_BYTES_MAX, owner_of
from coord.wire.version import NEWEST

_log = Log("coord.host")

#: Timeout of a start at the first use, which is given none; and of the stop after a start that failed.
_START_SECONDS, _GIVE_UP_SECONDS = 30.0, 5.0
#: The parts of its `timeout` within which `stop` has to hand leadership over, and to end the session.
_HANDED_OVER, _ENDED = 0.3, 0.8


class Starter(Caller):
    """The caller of a coordinator that may wait for its first use, and starts then."""

    #: Starts the coordinator; set by the backend. Blocks until `started` was called, or raises.
    start: Callable[[], None]

    def __init__(self, name: str, group: str, options: Options, status: Callable[[], Status]) -> None:
        super().__init__(name, group, options, status)
        self.waits = False
        #: A thread is starting the coordinator now.
        self.starting = False
        #: This is a forked child whose parent had started the coordinator, so the handles take it for running.
        self.inherited = False

    def start_if_waiting(self) -> None:
        if os.getpid() != self.pid:
            forks.catch_up()
        if self.waits:
            # The first caller makes the lock: a fork, or gevent's patches after one, would spoil an older lock.
            with self.__dict__.setdefault("_lock", threading.RLock()):
                if self.waits and not self.starting:
                    self.starting = True
                    try:
                        self.start()
                    finally:
                        self.starting = False

    def running_loop(self) -> Loop:
        self.start_if_waiting()
        return super().running_loop()

    def config(self) -> Reader:
        # The loop is known before it runs: a thread that reads while another one starts it has to wait.
        self.start_if_waiting()
        return super().config()

    def when_started(self, act: Callable[[Loop], None]) -> None:
        if self.inherited:
            self.start_if_waiting()
        super().when_started(act)

    def started(self) -> None:
        self.waits = False
        super().started()

    def let_go_in_child(self) -> None:
        super().let_go_in_child()
        # A thread of the parent may have been starting the coordinator.
        self.__dict__.pop("_lock", None)
        self.starting = False


class SharedBackend(ClientBackend):
    """Implements `coord.api.backend.Backend`. The host's member runs in this process or in another one."""

    _caller: Starter

    def __init__(
        self,
        coordinator: Coordinator,
        config: MemberConfig,
        *,
        mode: Literal["auto", "thread", "process"],
        healthcheck: Callable[[], object] | None,
        cache: Sequence[str],
        on_fork: Literal["raise", "attach"] = "raise",
        process: str | None = None,
    ) -> None:
        """The arguments are those of `coord.open`. The caller of `coordinator` must be a `Starter`."""
        name, data_dir = config.name, config.data_dir
        if on_fork not in ("raise", "attach"):
            raise ConfigurationError(f'on_fork={on_fork!r}: expected "raise" or "attach"')
        if mode not in ("auto", "thread", "process"):
            raise ConfigurationError(f'mode={mode!r}: expected "auto", "thread" or "process"')
        self._on_fork = on_fork
        path = os.fspath(data_dir) if isinstance(data_dir, str | os.PathLike) else None
        if not isinstance(path, str) or not path or "\0" in path:
            raise ConfigurationError(
                f"data_dir={data_dir!r}: expected the directory that the processes of a host share"
            )
        # Other processes may have another working directory.
        self._data_dir = os.path.realpath(expand_path(path))
        self._attach = attach_address(self._data_dir)
        self.config = member = replace(config, data_dir=self._data_dir, options=for_member(config.options))
        made = self._wanted = HostMember(self._attach, member)

        def make_apart() -> Helper:
            return Helper(made.name, self._attach, member)

        def make_member() -> HostMember | Helper:
            return make_apart() if mode == "process" or instead_of_threads() else HostMember(self._attach, member)

        self._make_member, self._make_apart = make_member, make_apart if mode == "auto" else None
        own = _client_name(name) if process is None else process
        super().__init__(coordinator, (self._attach,), name=own, cache=cache, keys=config.keys)
        self._caller.start, self._session = self._begin_at_first_use, coordinator.session
        self._unlocked = self._attach
        self._member_name = made.name
        #: What the names of forked children begin with; None: their default name.
        self._stem = process or (made.name if name is not None else None)
        self._healthcheck = healthcheck
        self._host: Host | None = None
        #: Tells the host's member when this process is over, whatever became of its number.
        self._life: LifeLock | None = None
        #: Another thread has called `stop` during the start.
        self._unwanted = False

    def start(self, timeout: float) -> None:
        caller = self._caller
        if caller.waits:
            caller.running_loop().check()
            return
        if caller.loop is not None or self._host is not None:
            caller.running_loop().check()
            raise ConfigurationError(
                f"{self._caller.name!r} is started already; call coord.open once more for another one"
            )
        self._begin(timeout)

    def take_name_of_member(self) -> None:
        """Give the client the member's name; for a process that has its data directory to itself."""
        room = NAME_BYTES_MAX - len(owner_of("", self._instance))
        self._caller.rename(self._member_name, owner_of(self._member_name[:room], self._instance))

    def start_later(self) -> None:
        """Start at the first use."""
        self._caller.waits = True
        forks.mind(self)

    def stop(self, timeout: float = 5.0) -> None:
        if self._caller.starting:
            self._unwanted = True  # the thread that starts it will stop it
            return
        self._caller.waits = False
        self._end(timeout)

    def status(self) -> Status:
        self._caller.running_loop().check()
        assert self._host is not None, "it was started"
        member = self._host.running
        if member is not None:
            try:
                return replace(member.status(), name=self._caller.name)
            except CoordError as error:
                # The member has just ended; the status of another one will do.
                _log.info("%s: its member does not answer: %s", self._caller.name, error)
        apart = self._host.member
        status = super().status()
        return replace(status, role=apart.status().role) if isinstance(apart, Helper) else status

    # -- its beginning and its end

    def _begin(self, timeout: float) -> None:
        self._caller.pid = os.getpid()
        deadline = clock() + timeout
        self._wanted.prepare()
        places = self._data_dir, self._attach
        self._host = Host(self._make_member, *places, self._wanted, self._lost, self._make_apart)
        try:
            self._host.start(timeout)
            self._life = LifeLock(self._data_dir, self._caller.owner.rpartition("~")[2], NEWEST)
            super().start(max(0.0, deadline - clock()))
            if self._healthcheck is not None:
                watch_health(self._session, self._caller.running_loop(), self._healthcheck)
        except BaseException:
            self._end(_GIVE_UP_SECONDS)
            raise

    def _lost(self, error: CoordError) -> None:
        """The member's directory is gone. If it was the only member, so is the group, and all that is held here."""
        loop = self._caller.loop
        if loop is not None and loop.running:
            remote = self._view.remote
            loop.post(lambda: remote.end(error) if len(remote.members) == 1 else None)

    def _begin_at_first_use(self) -> None:
        caller = self._caller
        if caller.pid != os.getpid():
            self._forget_parent()
        try:
            self._begin(_START_SECONDS)
            if self._unwanted:
                self._end(_GIVE_UP_SECONDS)
        finally:
            if self._unwanted:
                caller.waits = False
                caller.loop = self._host = None
            elif caller.waits:
                # The start failed. The next use tries again.
                caller.loop = self._host = None
                forks.mind(self)

    def _forget_parent(self) -> None:
        """In a forked child: become a new client, which holds nothing, and stand for the parent's elections."""
        caller = self._caller
        elections = [election for handles in caller.elections.values() for election in handles]
        self._take_name(_client_name(self._stem))
        caller.reset()
        caller.inherited = False
        stand_again(elections)
        caller.inherited = True

    def _end(self, timeout: float) -> None:
        host = self._host
        if os.getpid() != self._caller.pid or host is None:
            return
        deadline = clock() + timeout
        try:
            host.hand_over(timeout * _HANDED_OVER)
            super().stop(max(0.0, deadline - (1 - _ENDED) * timeout - clock()))
        finally:
            host.stop(max(0.0, deadline - clock()))
            if self._life is not None and self._work_over:
                self._life.release()

    def _let_go_in_child(self) -> None:
        super()._let_go_in_child()
        if self._life is not None:
            self._life.release_in_child()
        if self._on_fork == "attach" and self._host is not None:
            # Without a loop, the next use has to start one.
            self._caller.loop = None
            self._caller.waits = self._caller.inherited = True
            forks.mind(self)

    def _build(self, loop: Loop, rng: random.Random) -> Remote:
        assert self._host is not None, "it was started"
        remote = super()._build(loop, rng)
        remote.selector = HostSelector(self._attach, rng, self._host)
        return remote


def _client_name(stem: str | None) -> str | None:
    """The name under which others see this process; None: the default name of a client."""
    number = f"-{os.getpid()}"
    return None if stem is None else f"{stem[: CLIENT_NAME_BYTES_MAX - len(number)]}{number}"
