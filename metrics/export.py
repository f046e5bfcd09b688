"""Exposes a node's metrics and health checks according to its `registry` and `metrics` settings.

prometheus_client is imported only when metrics are wanted. It reads `PROMETHEUS_MULTIPROC_DIR` and loads `ssl` at
import, so the application must be able to set that variable, or apply gevent's patches, after `import coord`.
"""

from __future__ import annotations

import socket
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from typing import TYPE_CHECKING

from coord._logs.logs import Log
from coord._logs.warn_once import WarnOnce
from coord._platform import forks
from coord._platform.interrupts import reraise_interrupt
from coord._platform.own_threads import new_thread
from coord.errors import ConfigurationError
from coord.metrics import multiprocess_files, siblings
from coord.metrics.default_registry import Unset
from coord.transports.address import Address, parse_bind

if TYPE_CHECKING:
    from coord.metrics.collector import MetricsSource, Registry
    from coord.metrics.http import Health
    from coord.metrics.siblings import SiblingSource

_log = Log("coord.host")
_warned = WarnOnce()

#: Held during writes to `PROMETHEUS_MULTIPROC_DIR`, where coordinators with the same name share their files.
_mirroring = forks.ForkGuard()
#: The number of consecutive failures to listen that cause a warning. A process that is exiting keeps its port briefly.
_WARNING_ATTEMPTS = 5


def parse_metrics_address(metrics: int | str | None) -> Address | None:
    """Parse the `metrics` setting into the HTTP listen address, or raise ConfigurationError. A port without a host
    binds to localhost."""
    if metrics is None:
        return None
    if isinstance(metrics, bool) or not isinstance(metrics, int | str):
        raise ConfigurationError(f"Invalid metrics={metrics!r}: expected a port, or an address such as '0.0.0.0:9464'.")
    text = str(metrics)
    try:
        return parse_bind(f"tcp://127.0.0.1:{text}" if text.isdecimal() else f"tcp://{text}", "metrics")
    except ConfigurationError:
        raise ConfigurationError(
            f"Invalid metrics={metrics!r}: expected a port up to 65535, or an address such as '0.0.0.0:9464'."
        ) from None


def load(registry: Registry | Unset | None, address: Address | None) -> bool:
    """Import the modules that `expose` needs for these arguments, and return whether metrics are enabled.

    Call this early if `expose` may run much later, because a deployment may have replaced the package by then.

    Raises ConfigurationError if the application asked for metrics and the modules cannot be imported.
    """
    if registry is None and address is None:
        return False
    try:
        with forks.importing("coord.metrics.collector", "coord.metrics.multiprocess"):
            from coord.metrics import collector, multiprocess  # noqa: F401
        if address is not None:
            with forks.importing("coord.metrics.http"):
                from coord.metrics import http  # noqa: F401
    except (ImportError, OSError) as error:
        reraise_interrupt(error)
        failure = f"Cannot load the metrics modules ({error})."
        remedy = "Import coord.metrics.http and coord.metrics.multiprocess while the process can still read them."
        if address is not None or not isinstance(registry, Unset):
            raise ConfigurationError(f"{failure} Nothing was started. {remedy}") from error
        warn_once(f"{failure} The member is running without metrics. {remedy}")
        return False
    return True


def warn_once(message: str) -> None:
    if _warned.is_first(message):
        _log.warning("%s", message)


@contextmanager
def starting_metrics(*, required: bool) -> Iterator[None]:
    """Log and suppress any error of the block, unless the metrics are `required`."""
    try:
        yield
    except Exception as error:
        reraise_interrupt(error)
        if required:
            raise
        _log.exception(
            "Cannot export metrics. Coordination continues, but metrics or health checks may be missing. Fix the "
            "cause, and restart this process."
        )


def expose(
    source: MetricsSource,
    registry: Registry | Unset | None,
    address: Address | None = None,
    health: Health | None = None,
    *,
    mirror: bool = True,
    retries: list[Callable[[], None]] | None = None,
    share: bool = False,
) -> Callable[[], None]:
    """Export `source` through `registry`, and return a function that stops the export.

    If `registry` is None, a private registry is used. If an address is given, an HTTP server also serves `health` and
    the whole registry at that address. Raises ConfigurationError if the address is in use.

    mirror: also write to `PROMETHEUS_MULTIPROC_DIR`, if it is set. Only one process of a node may do that.
    retries: a list of functions that run periodically. If it is given, an unusable address is not an error. A function
        is added that starts the server as soon as possible.
    share: with `retries`, the processes that compete for the address export each other's metrics.
    """
    if not load(registry, address):
        return _nothing
    with forks.importing("coord.metrics.collector", "coord.metrics.multiprocess"):
        from coord.metrics import collector, multiprocess

    wanted = collector.Registry() if registry is None else registry
    chosen = collector.GLOBAL if isinstance(wanted, Unset) else wanted
    sibling = None
    if share and address is not None and address.port and retries is not None:
        sibling = siblings.SiblingSource(source.group, source.name, source.read, address.text)
    collector.register(sibling or source, chosen)
    shared = None

    def unexport() -> None:
        collector.unregister(sibling or source, chosen)
        if sibling is not None:
            sibling.close()
        if shared is not None:
            shared.close()

    close: Callable[[], None] = unexport
    try:
        if mirror and collector.is_multiprocess():
            with starting_metrics(required=retries is None):
                shared = multiprocess.MultiprocessWriter(source, _mirroring)
        elif mirror and multiprocess_files.is_configured():
            warn_once(
                "coord's metrics are missing from PROMETHEUS_MULTIPROC_DIR, because the variable was set after "
                "prometheus_client was imported. Set it before the process starts, or load the .env file before that "
                "import."
            )
        if address is None or health is None:
            return unexport
        if retries is None:
            return _serve(address, health, chosen, unexport)
        port = _RetriedPort(address, health, chosen, unexport, sibling)
        close = port.close
        port.listen()
        retries.append(port.listen)
        if sibling is not None:
            with starting_metrics(required=False):
                sibling.start()
        return close
    except BaseException:
        close()
        raise


def has_application_metrics(registry: Registry | Unset | None) -> bool:
    """Return whether `registry` has metrics other than coord's and the defaults of prometheus_client."""
    if registry is None:
        return False
    with forks.importing("coord.metrics.collector"):
        from coord.metrics import collector

    families = (collector.GLOBAL if isinstance(registry, Unset) else registry).collect()
    try:
        return not all(family.name.startswith(("coord_", "process_", "python_")) for family in families)
    except Exception:  # from a collector of the application
        return True


def _serve(address: Address, health: Health, registry: Registry, unexport: Callable[[], None]) -> Callable[[], None]:
    with forks.importing("coord.metrics.http"):
        from coord.metrics.http import Server

    try:
        server = Server("" if address.host == "*" else address.host, address.port, health, registry, forks.ForkGuard())
    except OSError as error:
        raise ConfigurationError(
            f"Cannot listen on {address.text} for metrics ({error}). Each process needs a port of its own, unless the "
            "processes share a member through coord.open."
        ) from error
    forks.register(server)
    log = _log.debug if address.port else _log.info  # the system has chosen the port
    log("Serving metrics, health checks and the status page on port %d.", server.server_port)

    def close() -> None:
        forks.unregister(server)
        server.close()
        unexport()

    return close


class _RetriedPort:
    """Serves at an address as soon as that is possible, and warns once if the address remains unusable."""

    def __init__(
        self,
        address: Address,
        health: Health,
        registry: Registry,
        unexport: Callable[[], None],
        sibling: SiblingSource | None,
    ) -> None:
        self._address = address
        self._serve = partial(_serve, health=health, registry=registry, unexport=unexport)
        #: Why the address has not been resolved, or "".
        self._lookup_error = ""
        self._lookup: threading.Thread | None = None
        self._resolve()
        self._close = unexport
        self._sibling = sibling
        self._waiting = True
        self._failures = 0
        self._warning = WarnOnce()
        self._lock = threading.RLock()

    def listen(self) -> None:
        """Try to start the server, unless it has already been started."""
        if not self._waiting:
            return
        try:
            with self._lock:
                if self._waiting:
                    self._check_resolved()
                    self._close = self._serve(self._address)
                    self._waiting = False
                    if self._warning.has_warned():
                        _log.info("Now serving metrics and health checks on %s.", self._address.text)
        except (ConfigurationError, RuntimeError) as error:  # RuntimeError at the thread limit
            reraise_interrupt(error)
            self._count_failure(str(error.__cause__ or error))
        if self._sibling is not None:
            self._sibling.is_waiting = self._waiting

    def _resolve(self) -> None:
        address = self._address
        try:
            if not address.numeric and address.host != "*":
                self._address = address._replace(host=socket.gethostbyname(address.host))
            self._lookup_error = ""
        except OSError as error:
            self._lookup_error = str(error)

    def _check_resolved(self) -> None:
        """Raise ConfigurationError after a failed lookup, and repeat it on a thread, because DNS can block."""
        if error := self._lookup_error:
            if self._lookup is None or not self._lookup.is_alive():
                self._lookup = new_thread(self._resolve, name="coord-metrics-lookup")
                self._lookup.start()
            raise ConfigurationError(error)

    def _count_failure(self, reason: str) -> None:
        is_served = self._sibling is not None and self._sibling.is_served
        self._failures = 0 if is_served else self._failures + 1
        if self._failures >= _WARNING_ATTEMPTS and self._warning.is_first():
            _log.warning(
                "Cannot listen on %s for metrics and health checks (%s). Coordination continues, and the port opens "
                "as soon as it is available. Give each application its own port in metrics= or COORD_METRICS.",
                self._address.text,
                reason,
            )

    def close(self) -> None:
        with self._lock:
            self._waiting = False
        self._close()


def _nothing() -> None:
    """Do nothing. This is the cleanup function when metrics are disabled."""
