"""A member in a process of its own, beside the process that starts it: `mode="process"`.

For hosts whose threads keep the interpreter busy: the member has its own interpreter, so the host cannot delay it. Its
process is started by exec, never by a fork of the host, and ends when the host's process does, however that ends.
Everything else is as with a member on a thread: the process that starts the member attaches to it, like every other
process of this host.
"""

from __future__ import annotations

import logging
import os
import subprocess
import sys
import threading
from collections.abc import Callable, Mapping
from dataclasses import asdict, fields
from queue import Empty, SimpleQueue
from typing import Any, BinaryIO

import msgpack

import coord.errors as errors
from coord.api.status import Member, Status
from coord.engine.counters import Counters, Durations
from coord.errors import ClosedError, ConfigurationError, CoordError, Unavailable
from coord.metrics.register import expose
from coord.options import Options
from coord.peer_list import DnsName
from coord.runtime.member import Source
from coord.runtime.member_config import MemberConfig
from coord.security.keys import Keys
from coord.system import forks
from coord.system.processes import this_process
from coord.system.threads import Event

#: Seconds that the process may take to stop beyond the timeout it was given.
_SLACK = 2.0
#: Seconds for which a scrape waits for its metrics.
_PATIENCE = 1.0
#: Kinds of the messages to the process, and from it: (kind, ...).
START, STOP, REPORT = "start", "stop", "report"
LOADED, READY, FAILED, ENDED, LOG, REPORTED = "loaded", "ready", "failed", "ended", "log", "reported"
#: What that process runs: it looks for modules where the host does, in the same order.
_START = "import sys; sys.path[:] = sys.argv[1:]; from coord.runtime.helper_main import main; sys.exit(main())"


def _interpreter() -> str:
    """A Python as this one. A program that has Python built in, as uWSGI, says that it is the interpreter itself."""
    version = f"python{sys.version_info[0]}.{sys.version_info[1]}"
    beside = [os.path.join(sys.exec_prefix, "bin", name) for name in (version, "python3", "python")]
    known = sys.executable if os.path.basename(sys.executable or "").startswith(("python", "pypy")) else ""
    return next((path for path in (known, *beside) if path and os.access(path, os.X_OK)), sys.executable)


def send(stream: BinaryIO, *message: Any) -> None:
    """Write one message to a pipe without a buffer; a forked child could not close one that has a buffer."""
    data = msgpack.packb(message)
    while data:
        data = data[stream.write(data) :]


def receive(stream: BinaryIO) -> Callable[[], Any]:
    """A function that returns the next message, or None at the end of the stream, which has no buffer."""
    unpacker = msgpack.Unpacker(use_list=False)

    def following() -> Any:
        while True:
            try:
                return unpacker.unpack()
            except msgpack.OutOfData:
                data = stream.read(1 << 16)
                if not data:
                    return None
                unpacker.feed(data)

    return following


def describe(error: BaseException) -> tuple[Any, ...]:
    """An exception for the other side. The errno and file name of its cause tell whether the problem will pass."""
    cause = error.__cause__
    number, name = (cause.errno or 0, cause.filename) if isinstance(cause, OSError) else (0, None)
    return type(error).__name__, str(error), number, os.fsdecode(name) if name else ""


def rebuild(kind: str, text: str, number: int, name: str) -> CoordError:
    """The exception that the other side gave to `describe`."""
    found = getattr(errors, kind, CoordError)
    error: CoordError = found(text) if isinstance(found, type) and issubclass(found, CoordError) else CoordError(text)
    error.__cause__ = OSError(number, os.strerror(number), name or None) if number else None
    return error


def to_row(config: MemberConfig) -> dict[str, Any]:
    """Encode `config` for msgpack, without the registry, which stays in the application's process."""
    row = {field.name: getattr(config, field.name) for field in fields(config) if field.name != "registry"}
    row["options"] = asdict(config.options)
    if config.keys is not None:
        row["keys"] = config.keys.to_row()
    if isinstance(config.peers, DnsName):
        row["peers"] = asdict(config.peers)
        row["dns"] = True
    return row


def from_row(row: dict[str, Any]) -> MemberConfig:
    """Decode the result of `to_row`."""
    arguments: dict[str, Any] = {**row, "options": Options(**row["options"]), "registry": None}
    if row["keys"] is not None:
        arguments["keys"] = Keys.from_row(row["keys"])
    if arguments.pop("dns", False):
        arguments["peers"] = DnsName(**row["peers"])
    return MemberConfig(**arguments)


def report(source: Source) -> tuple[dict[str, Any], dict[str, Any]]:
    """The status and counters behind a node's metrics, as msgpack can carry them."""
    counted: dict[str, Any] = {}
    for field in fields(Counters):
        value = getattr(source.counters, field.name)
        if isinstance(value, Durations):
            counted[field.name] = value.buckets, value.total
        elif isinstance(value, int | float | Mapping):
            counted[field.name] = dict(value) if isinstance(value, Mapping) else value
    return asdict(source.status()), counted


def read_report(status: dict[str, Any], counted: dict[str, Any]) -> tuple[Status, Counters]:
    """The reverse of `report`."""
    counters = Counters()
    for name, value in counted.items():
        durations = getattr(counters, name)
        if isinstance(durations, Durations):
            durations.buckets, durations.total = value
        else:
            setattr(counters, name, value)
    return Status(**{**status, "members": tuple(Member(**row) for row in status["members"])}), counters


class Helper:
    """The member's process, for the process that starts it; `coord.runtime.host` uses it like a `HostMember`."""

    def __init__(self, name: str, attach: str, config: MemberConfig) -> None:
        """The arguments are those of a `HostMember`, already checked."""
        self.name = name
        self.group = config.group
        self._registry = config.registry
        self._unexpose: Callable[[], None] | None = None
        self._row = attach, to_row(config)
        self._process: subprocess.Popen[bytes] | None = None
        self._loaded, self._answered, self._over = Event(), Event(), Event()
        self._error: CoordError | None = None
        #: Held while a message is written, because several threads may call `stop`.
        self._writing = threading.Lock()
        #: Its answers to REPORT; one thread asks at a time.
        self._reports: SimpleQueue[tuple[Any, ...]] = SimpleQueue()
        self._asking = threading.Lock()
        self.counters = Counters()

    @property
    def begun(self) -> bool:
        return self._process is not None

    def load(self, timeout: float) -> None:
        """Start the process, and wait until it can run the member: that takes longest. Raises ConfigurationError if
        there can be none, Unavailable if it takes too long."""
        self._begin()
        if not self._loaded.wait(timeout) or self._over.is_set():
            self.stop(0.0)
            raise Unavailable(f"the process of member {self.name!r} was not there within {timeout:g} s")

    def start(self, timeout: float) -> None:
        """As `coord.Node.start`, and with its errors."""
        if self._process is None:
            self._begin()
        self._tell(START, tuple(this_process() or ()), timeout, *self._row)
        if not self._answered.wait(timeout):
            self.stop(0.0)
            raise Unavailable(f"the process of member {self.name!r} was not ready within {timeout:g} s")
        if self._error is not None:
            self._over.wait(_SLACK)
            self._reap(0.0)
            raise self._error
        self._unexpose = expose(self, self._registry)

    def _begin(self) -> None:
        try:
            process = self._process = subprocess.Popen(
                [_interpreter(), "-c", _START, *map(os.path.abspath, sys.path)],
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                bufsize=0,
            )
        except OSError as error:
            raise ConfigurationError(
                f"mode='process': no process could be started ({error}); mode='thread' needs none"
            ) from error
        forks.mind(self)
        threading.Thread(target=self._listen, args=(process,), name=f"coord-helper-{self.name}", daemon=True).start()

    def status(self) -> Status:
        """What its member knows now, without the state's hash; renews `counters`, too. Unavailable if there is no
        answer in time."""
        with self._asking:
            while not self._reports.empty():
                self._reports.get()  # an answer that came too late for an earlier call
            self._tell(REPORT)
            try:
                status, self.counters = read_report(*self._reports.get(timeout=_PATIENCE))
            except Empty:
                raise Unavailable(f"the process of member {self.name!r} is silent for {_PATIENCE:g} s") from None
            return status

    def stop(self, timeout: float = 5.0) -> None:
        """As `coord.Node.stop`."""
        if self._process is None:
            return
        if self._unexpose is not None:
            self._unexpose()
        self._error = self._error or ClosedError(f"member {self.name!r} has been stopped")
        self._tell(STOP, timeout)
        self._over.wait(timeout + _SLACK)
        self._reap(_SLACK)
        forks.forget(self)

    def outlast(self) -> None:
        """Block until the process has ended, then raise the reason."""
        self._over.wait()
        raise self._error or CoordError(f"the process of member {self.name!r} has died")

    def _tell(self, *message: Any) -> None:
        process = self._process
        assert process is not None and process.stdin is not None
        with self._writing:
            try:
                send(process.stdin, *message)  # type: ignore[arg-type]
            except (OSError, ValueError):
                return  # the process is gone, which `_listen` notices, too

    def _reap(self, patience: float) -> None:
        process = self._process
        assert process is not None
        try:
            process.wait(patience)
        except subprocess.TimeoutExpired:
            process.kill()
            process.wait()
        with self._writing:
            for stream in (process.stdin, process.stdout):
                if stream is not None:
                    try:
                        stream.close()
                    except OSError:
                        continue

    def _listen(self, process: subprocess.Popen[bytes]) -> None:
        assert process.stdout is not None
        following = receive(process.stdout)  # type: ignore[arg-type]
        try:
            while (message := following()) is not None:
                kind, *rest = message
                if kind == LOG:
                    name, level, text = rest
                    logging.getLogger(name).log(level, "%s", text)
                elif kind == REPORTED:
                    self._reports.put(tuple(rest))
                elif kind in (FAILED, ENDED):
                    self._error = self._error or rebuild(*rest)
                if kind == LOADED:
                    self._loaded.set()
                if kind in (READY, FAILED):
                    self._answered.set()
        except (OSError, ValueError, TypeError):
            process.kill()  # its messages make no sense, or the pipe was closed here
        finally:
            self._error = self._error or CoordError(f"the process of member {self.name!r} died")
            self._over.set()
            self._loaded.set()
            self._answered.set()

    def _let_go_in_child(self) -> None:
        """Close the pipes, which are the parent's: the member's process has to see them end when the parent does."""
        process = self._process
        if process is not None:
            for stream in (process.stdin, process.stdout):
                if stream is not None:
                    stream.close()
