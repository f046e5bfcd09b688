"""The member that serves all processes on its machine. `coord._backends.host` decides which process runs it."""

import os
import random
from collections.abc import Callable
from contextlib import ExitStack, suppress
from functools import partial

from coord._backends import elastic_member
from coord._backends.member import MemberBackend
from coord._backends.member_config import ALONE, MemberConfig
from coord._client.loop import Loop
from coord._concurrency.threads import is_awaited
from coord._consensus.storage.directory import GITIGNORE, DataDirectory, StoredIdentity, check_identity, directory_lost
from coord._coordinator.coordinator import Coordinator, set_backend
from coord._coordinator.health import why_not_accepting
from coord._features.calls.caller import Caller
from coord._member.replica import Replica, member_of
from coord._platform.clock import clock
from coord._platform.interrupts import ignoring
from coord.errors import CoordError
from coord.metrics.export import expose, has_application_metrics, load, starting_metrics
from coord.metrics.files import MetricsDirectory
from coord.metrics.shared import Publisher, SharedSource
from coord.transports.base import Transport
from coord.transports.zeromq import ZeroMQTransport

#: A stop's wait for the requests of the member's clients. A client that has written no register gets the shorter time.
_CLIENTS_SECONDS = 2.0
_IDLE_CLIENT_SECONDS = 0.1


class HostMember(MemberBackend):
    """A member that serves all processes on its host. This object exists only in the process that runs the member."""

    _logs_outages = False  # each worker does

    def __init__(self, attach: str, config: MemberConfig, *, publish: bool = False) -> None:
        """Create the member without starting it.

        attach: the ipc address for the other processes on this machine.
        publish: set in a helper process whose worker exposes the metrics. The metrics are then shared even if this
            process exposes none, and `PROMETHEUS_MULTIPROC_DIR` is left to the worker.
        """
        super().__init__(Coordinator(Caller(config.name or ALONE, config.group, config.options, self.status)), config)
        set_backend(self.coordinator, self)
        self._attach = attach
        self._publishes = publish or config.registry is not None or config.metrics is not None
        self._mirrors = not publish

    def _open_directory(self) -> DataDirectory | None:
        directory = super()._open_directory()
        # An application often keeps the directory in its checkout, and a committed copy would clone this member.
        if directory is not None and not os.path.lexists(os.path.join(directory.path, GITIGNORE)):
            try:
                with ignoring(OSError):  # a full disk must not prevent the start
                    directory.write(GITIGNORE, b"*\n")
            except BaseException:
                directory.close()
                raise
        return directory

    def _transport(self) -> Transport:
        return ZeroMQTransport(self.config.bind, attach=self._attach, **self._transport_settings())

    def _build(self, loop: Loop, rng: random.Random, directory: DataDirectory | None) -> Replica:
        replica = super()._build(loop, rng, directory)
        assert directory is not None and isinstance(loop.transport, ZeroMQTransport)
        # The counters continue when the member moves to another process, and a move is not an election.
        replica.counters.first_leader_counts = False
        replica.service.notices.channel_of = loop.transport.worker_connection
        replica.service.readiness = partial(why_not_accepting, loop)
        replica.survey.has_workers = True
        # A deployment that drops an election also restarts this member.
        for election, active_at in MetricsDirectory(directory.path).elections():
            replica.vacancies.remember(election, active_at)
        if self.config.voters:
            elastic_member.serve_host(replica, loop, directory, self.group)
        return replica

    def _leave(self, loop: Loop, deadline: float, end_session: bool) -> None:
        if (timeout := deadline - clock()) > 0 and not is_awaited():
            self._drain_for_stop(min(_CLIENTS_SECONDS, timeout / 2))
        if self.config.voters:
            assert self._data_dir is not None
            elastic_member.leave_if_unused(loop, self._data_dir, deadline - clock(), end_session)
        else:
            super()._leave(loop, deadline, end_session)

    def _drain_for_stop(self, timeout: float) -> None:
        """Like `drain`, but a paused worker causes a long wait only if it may have a register write in flight."""
        deadline = clock() + timeout
        self.drain(min(_IDLE_CLIENT_SECONDS, timeout))
        if (left := deadline - clock()) > 0:
            self.drain(left, only_writers=True)

    def prepare(self) -> bool:
        """Import the modules that `start` needs, and return whether metrics are enabled.

        After this call, another thread can call `start` at any time.
        """
        return load(self.config.registry, self._site)

    @property
    def started(self) -> bool:
        """Whether the member has been started. It may already be serving clients."""
        return self._caller.loop is not None

    def lost_error(self, path: str) -> CoordError:
        """Return the error for the loss of this member's data directory."""
        return directory_lost(path, self._deployment, self.name, self._own_address)

    def obstacle_to_move(self) -> str:
        """Return the reason why the member cannot move to another process now, or ""."""
        if self._caller.loop is not None and member_of(self._caller.loop).missing_files:
            return "its data directory is incomplete, so no other process could load its data"
        if self._control.in_use:
            return "moving it would end a running coord command"
        if self._caller.loop is not None and member_of(self._caller.loop).service.queries.is_changing_group:
            return "moving it would interrupt a change of the membership or the Raft leader"
        if self.config.metrics is not None and has_application_metrics(self.config.registry):
            return "a helper process could not serve the application's metrics on the metrics port"
        return ""

    def drain(self, timeout: float, *, only_writers: bool = False) -> None:
        """Wait until stopping would leave no client with an unknown outcome. The member must be stopped afterwards."""
        with suppress(CoordError):  # the member has already stopped
            loop = self._caller.running_loop()
            queries = member_of(loop).service.queries
            loop.when(lambda: queries.drain(only_writers=only_writers) or None, loop.clock() + timeout)

    def _expose(self, loop: Loop) -> Callable[[], None] | None:
        if not self._publishes:
            return None
        assert self._data_dir is not None
        # The counters continue those of the previous member, which has counted the log that this one has just replayed.
        loop.engine.counters.entries_applied = loop.engine.counters.sessions_expired = 0
        required = self.policy.needs_metrics
        retries = None if required else loop.periodic_tasks
        source = SharedSource(self.group, self.name, self._data_dir)
        with ExitStack() as started:
            with starting_metrics(required=required):
                publisher = Publisher(self._data_dir, self.reader, member=True, has_port=self._site is not None)
                started.callback(publisher.close)
            with starting_metrics(required=required):
                registry = self.config.registry
                unexpose = expose(source, registry, self._site, self.health(), mirror=self._mirrors, retries=retries)
                started.callback(unexpose)
            return started.pop_all().close

    def compare(self, path: str, found: StoredIdentity) -> None:
        """Raise IdentityError if the identity stored at `path` is not this member's. `start` does the same check."""
        known = found.fingerprint if self._unresolved is not None else self._fingerprint
        check_identity(path, found, self.group, self.name, known)

    def wait_stopped(self, timeout: float | None = None) -> None:
        """Block until the member stops, then raise an error that gives the reason. Return if `timeout` passes first."""
        assert self._caller.loop is not None, "the member has not been started"
        if self._caller.loop.wait_stopped(timeout):
            self._caller.loop.check()
