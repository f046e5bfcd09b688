"""Runs commands against a remote group. This process connects as a client and executes the operations itself."""

from __future__ import annotations

import random
import shutil
import tempfile
from collections.abc import Callable
from contextlib import ExitStack

from coord._backends.client import ClientBackend, process_name
from coord._backends.control.client import ControlClient
from coord._backends.control.listener import Listener, address_in
from coord._backends.control.server import ControlServer
from coord._backends.settings import Settings
from coord._client.loop import Loop
from coord._client.remote.engine import Remote
from coord._consensus.machine.cluster_clock import NANOSECONDS
from coord._features.calls.caller import caller_of
from coord._features.coordinator import backend_of, set_backend
from coord.client import Client
from coord.errors import ConfigurationError
from coord.options import Options

#: Seconds allowed for finding a member, and for finishing in-flight requests on exit.
_START_SECONDS, _END_SECONDS = 10.0, 1.0
#: Connecting gets this many seconds even if `--timeout` is shorter, so that `--timeout 0` can try once.
_START_SECONDS_MIN = 2.0


class _CommandBackend(ClientBackend):
    """A client that does not log the problems that the command handles."""

    def _build(self, loop: Loop, rng: random.Random) -> Remote:
        remote = super()._build(loop, rng)
        remote.connection.logs_move = False
        remote.own.logs_ttl_refusal = False  # see `start_within_limit`
        return remote


def attach(settings: Settings, timeout: float | None) -> InProcessConnection:
    """Like `start_client`, but return a control connection to the client."""
    if settings.is_etcd:
        raise ConfigurationError("This command needs a coord group. Only `coord job` accepts an etcd address.")
    return InProcessConnection(start_client(settings, timeout))


def start_client(settings: Settings, timeout: float | None) -> Client:
    """Connect to the endpoints in `settings`. Raises the errors of `Client.start`.

    `timeout` is the command's `--timeout`, or None if it has none.
    """
    is_store = settings.is_etcd or settings.is_postgres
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
        return client

    seconds = _START_SECONDS if timeout is None else max(timeout, _START_SECONDS_MIN)
    return make(Options()).start(seconds) if is_store else start_within_limit(make, seconds)


def start_within_limit(make: Callable[[Options], Client], timeout: float, ttl_max: int = 0) -> Client:
    """Start the client that `make` returns. If the group requires a shorter `session_ttl`, retry with a new client.

    `timeout` is in seconds, for each start. `ttl_max` is the group's limit in nanoseconds, if it is already known.
    """
    options = _options_within(ttl_max)
    client = make(options).start(timeout)
    remote = caller_of(client).running_loop().engine
    assert isinstance(remote, Remote)
    allowed = _options_within(remote.connection.settings.get("ttl_max", 0))
    if options.session_ttl <= allowed.session_ttl:
        return client
    client.stop()
    return make(allowed).start(timeout)


def _options_within(ttl_max: int) -> Options:
    """Return the default options, with `session_ttl` capped at `ttl_max` nanoseconds. 0 means no limit."""
    defaults = Options()
    return Options(session_ttl=min(defaults.session_ttl, ttl_max / NANOSECONDS)) if ttl_max else defaults


class InProcessConnection(ControlClient):
    """A control connection to an in-process client of the group. Closing the connection stops the client."""

    def __init__(self, client: Client) -> None:
        """Take ownership of `client`, which must be running."""
        self.client = client
        with ExitStack() as stack:
            stack.callback(client.stop)
            directory = tempfile.mkdtemp(prefix="coord-")
            stack.callback(shutil.rmtree, directory, ignore_errors=True)
            server = ControlServer(client, Listener(address_in(directory)))
            stack.callback(server.close, _END_SECONDS)
            super().__init__(server.address)
            self._end = stack.pop_all()

    def answer_delay(self) -> float:
        loop = caller_of(self.client).running_loop()
        return max(0.0, loop.engine.requests.doubtful_until - loop.clock())

    def moved_to(self, timeout: float) -> str | None:
        engine = caller_of(self.client).running_loop().engine
        return engine.connection.moved_to if isinstance(engine, Remote) else None

    def close(self) -> None:
        super().close()
        self._end.close()
