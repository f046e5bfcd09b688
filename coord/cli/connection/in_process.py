"""Runs a command's operations in its own process, on a client of the group or on the files of a stopped member."""

import os
import random
import socket
from collections.abc import Callable, Iterator
from contextlib import ExitStack, suppress
from dataclasses import replace
from functools import partial
from typing import Any

from coord._backends.client import ClientBackend, process_name
from coord._backends.control.client import ControlClient
from coord._backends.control.held_locks import CommandHolds
from coord._backends.control.operations import OPERATIONS
from coord._backends.control.protocol import ITEM, BadControlFrame, ConnectionClosed, FrameReader, as_received
from coord._backends.control.requests import ControlRequest
from coord._backends.control.server import answer
from coord._backends.settings import Settings
from coord._backends.store_backend import Role, StoreBackend
from coord._client.loop import Loop
from coord._client.remote.engine import Remote
from coord._concurrency.threads import Cancellation, Cancelled, Waitable, join
from coord._consensus.machine.cluster_clock import NANOSECONDS
from coord._coordinator.coordinator import Coordinator, backend_of, set_backend
from coord._entry_points.client import Client
from coord._features.calls.caller import caller_of
from coord._platform.clock import clock
from coord._platform.own_threads import new_thread
from coord.errors import CoordError
from coord.options import Options

#: Seconds allowed for finding a member.
_START_SECONDS = 10.0
#: Seconds allowed for finishing a request that is in flight when its connection closes.
_END_SECONDS = 1.0
#: Connecting gets this many seconds even if `--timeout` is shorter, so that `--timeout 0` can try once.
_START_SECONDS_MIN = 2.0


class _CommandBackend(ClientBackend):
    """A client that does not log the problems that the command handles."""

    def _build(self, loop: Loop, rng: random.Random) -> Remote:
        remote = super()._build(loop, rng)
        remote.connection.logs_move = False
        remote.own.logs_ttl_refusal = False  # see `start_within_limit`
        return remote


def start_client(settings: Settings, timeout: float | None, role: Role = Role.WRITER) -> Client:
    """Connect to the endpoints in `settings`. Raises the errors of `Client.start`.

    `timeout` is the command's `--timeout`, or None if it has none. `role` applies only to etcd and PostgreSQL.
    """
    is_store = settings.store is not None
    # etcd and PostgreSQL reject keys. Those in the environment are for groups with members.
    keys = None if is_store and (not settings.key or "key" in settings.sources) else settings.load_keys()
    name = process_name(settings.name)

    def make(options: Options) -> Client:
        with settings.naming_sources():
            client = Client(settings.addresses, group=settings.group, name=name, keys=keys, options=options)
        if not is_store:
            set_backend(client, _CommandBackend(client, settings.addresses, name=name, keys=keys))
        backend = backend_of(client)
        assert isinstance(backend, ClientBackend)
        backend.is_watched = False
        backend.mark_as_command()
        if isinstance(backend, StoreBackend):
            backend.role = role
        return client

    return start_within_limit(make, timeout, Options())


def start_seconds(timeout: float | None) -> float:
    """Return how long connecting may take, given the command's `--timeout`."""
    return _START_SECONDS if timeout is None else max(timeout, _START_SECONDS_MIN)


def start_within_limit(make: Callable[[Options], Client], timeout: float | None, options: Options) -> Client:
    """Start the client that `make` returns. If the group requires a shorter `session_ttl`, retry with a new client."""
    seconds = start_seconds(timeout)
    client = make(options).start(seconds)
    engine = caller_of(client).running_loop().engine
    limit = engine.connection.settings.get("ttl_max", 0) / NANOSECONDS if isinstance(engine, Remote) else 0
    if not 0 < limit < options.session_ttl:
        return client
    client.stop()
    return make(replace(options, session_ttl=limit)).start(seconds)


class _Deadline(Cancellation):
    """Cancels an operation that is still waiting, as a quiet watch is, after `seconds`. None means no limit."""

    def __init__(self, seconds: float | None) -> None:
        super().__init__()
        if seconds is not None:
            self.deadline = clock() + seconds

    def check(self) -> None:
        if clock() >= self.deadline:
            raise Cancelled

    def run(self, function: Callable[[], Any]) -> Any:
        try:
            return super().run(function)
        except CoordError:
            self.check()  # the operation's own timeout may have ended at the same time
            raise

    def wait(self, waits: Waitable, predicate: Callable[[], bool], seconds: float | None) -> object:
        left = max(0.0, self.deadline - clock())
        if not (result := super().wait(waits, predicate, left if seconds is None else min(seconds, left))):
            self.check()
        return result


class InProcessConnection(ControlClient):
    """Calls the operations directly, on the caller's thread. Only `begin`, which must not block, starts a thread."""

    peer = "the group"

    def __init__(self, node: Coordinator, holds: CommandHolds | None = None) -> None:
        self.node = node
        holds = holds or CommandHolds(caller_of(node), None, os.getpid())
        self._context = ControlRequest(node, caller_of(node), holds, None, False, dict, None)
        self._on_close = ExitStack()

    @classmethod
    def owning(cls, client: Client) -> InProcessConnection:
        """Return a connection that stops the running `client` when it is closed."""
        connection = cls(client)
        connection._on_close.callback(client.stop)
        return connection

    def another(self) -> InProcessConnection:
        return InProcessConnection(self.node, self._context.holds)

    def _request(
        self, operation: str, arguments: dict[str, Any], reply_timeout: float | None
    ) -> Iterator[tuple[str, Any]]:
        deadline, called = _Deadline(reply_timeout), OPERATIONS[operation]
        with self._translate_errors():
            # The copies give commands and operations the same types and limits as with a member.
            responses = called.run(self._context, as_received(arguments))
            try:
                with called.reporting_errors(self._context):
                    while response := deadline.run(partial(next, responses, None)):
                        if response[0] == ITEM:
                            deadline.check()
                        yield as_received(response)
            except Cancelled:
                raise self.timeout_error() from None

    def begin(self, operation: str, **arguments: Any) -> None:
        """Start a hold or a status query. Its responses arrive on a socket, which the command polls with others."""
        with self._translate_errors():
            arguments = as_received(arguments)
        self._socket, theirs = socket.socketpair()
        self._socket.setblocking(False)
        self._reader = FrameReader()

        def serve() -> None:
            with theirs, suppress(ConnectionClosed, BadControlFrame, OSError):
                answer(self._context._replace(connection=theirs), OPERATIONS[operation], arguments)

        thread = new_thread(serve, name="coord-control-request")
        thread.start()
        self._on_close.callback(join, thread, _END_SECONDS)
        self._on_close.callback(self._socket.close)

    def answer_delay(self) -> float:
        loop = caller_of(self.node).running_loop()
        return max(0.0, loop.engine.requests.doubtful_until - loop.clock())

    def close(self) -> None:
        self._on_close.close()
