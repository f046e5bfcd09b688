"""Credentials that are kept in files, which may be replaced while the client runs."""

import ssl
from collections.abc import Callable, Sequence
from pathlib import Path

from coord._logs.logs import Log
from coord._platform.interrupts import reraise_interrupt
from coord._text.strings import decode

_log = Log("coord.net")


class Reloading[T]:
    """A value that is loaded from files, and reloaded when their contents change. Thread-safe."""

    def __init__(self, paths: Sequence[Path], load: Callable[[], T]) -> None:
        """Load the value. Propagates OSError or ValueError from `load` if the files are unusable."""
        self._paths, self._load = paths, load
        self._loaded = self._contents(), load()

    def current(self) -> T:
        """Return the current value. If the files are unusable, for example during a rotation, log a warning and return
        the last good value."""
        loaded_from, value = self._loaded
        try:
            # Read before loading, so that a change in between is found by the next call.
            contents = self._contents()
            if contents != loaded_from:
                value = self._load()
                self._loaded = contents, value
        except (OSError, ValueError) as error:
            reraise_interrupt(error)
            names = ", ".join(map(str, self._paths))
            _log.warning(
                "Cannot reload the credentials for etcd from %s: %s. Using the previous credentials.", names, str(error)
            )
        return value

    def _contents(self) -> list[bytes | None]:
        # A pipe, such as /dev/stdin, can be read only once.
        return [path.read_bytes() if path.is_file() else None for path in self._paths]


def password_from(path: Path) -> Reloading[str]:
    def load() -> str:
        if password := decode(path.read_bytes()).rstrip("\r\n"):
            return password
        raise ValueError("the password file is empty")

    return Reloading([path], load)


def tls_from(ca: Path | None, cert: Path | None, key: Path | None) -> Reloading[ssl.SSLContext]:
    def load() -> ssl.SSLContext:
        context = ssl.create_default_context(cafile=ca)
        if cert is not None:
            # Without a password argument, OpenSSL would prompt on the terminal for an encrypted key.
            context.load_cert_chain(cert, key, password="")
        return context

    return Reloading([path for path in (ca, cert, key) if path is not None], load)
