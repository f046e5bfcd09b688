"""The address of an etcd cluster: `etcd[s]://[USER[:PASSWORD]@]HOST[:PORT],...[?ca=&cert=&key=&password_file=]`."""

import re
import ssl
from dataclasses import dataclass, field
from pathlib import Path
from urllib.parse import unquote

from coord._backends.etcd.credentials import Reloading, password_from, tls_from
from coord._platform.interrupts import reraise_interrupt
from coord._settings.paths import expand_path
from coord.errors import ConfigurationError

_PORT = 2379
_ADDRESS = re.compile(r"(etcds?)://(?:([^/?]*)@)?([^/?@]+)/?(?:\?(.*))?")
_SERVER = re.compile(r"((?:[\w-]{1,63}\.)*[\w-]{1,63}\.?|\[[0-9a-fA-F:.]+\])(?::(\d{1,5}))?", re.ASCII)
_TLS_FILES = {"ca", "cert", "key"}


@dataclass(slots=True, frozen=True)
class EtcdAddress:
    #: The scheme and servers, without credentials or file paths. Safe to display.
    shown: str
    #: (host, port)
    servers: tuple[tuple[str, int], ...]
    tls: Reloading[ssl.SSLContext] | None
    user: str
    password_file: Reloading[str] | None
    inline_password: str = field(repr=False)

    @property
    def password(self) -> str:
        return self.inline_password if self.password_file is None else self.password_file.current()


def parse(text: str) -> EtcdAddress:
    """Parse an address and load the files that it names.

    Raises ConfigurationError. The error never quotes the address, which may contain a password.
    """
    found = _ADDRESS.fullmatch(text)
    if found is None:
        raise _refused("expected a URL such as 'etcd://10.0.0.5:2379,10.0.0.6:2379', without a path")
    scheme, login, servers, query = found.groups("")
    pairs = [pair.partition("=") for pair in query.split("&") if pair]
    files = {name: expand_path(unquote(path)) for name, _, path in pairs}
    if files.keys() - _TLS_FILES - {"password_file"} or not all(files.values()):
        raise _refused(
            "only the query parameters ca=, cert=, key= and password_file= are allowed, and each needs a path"
        )
    if scheme == "etcd" and files.keys() & _TLS_FILES:
        raise _refused("ca=, cert= and key= require TLS, so the address must start with etcds://")
    if "key" in files and "cert" not in files:
        raise _refused("key= needs cert=")
    user, _, password = map(unquote, login.partition(":"))
    try:
        # Absolute, because the files are read again later, and a daemon changes its working directory.
        paths = {name: Path(path).absolute() for name, path in files.items()}
        password_file = password_from(paths["password_file"]) if "password_file" in paths else None
        tls = tls_from(paths.get("ca"), paths.get("cert"), paths.get("key")) if scheme == "etcds" else None
    except (OSError, ValueError) as error:
        reraise_interrupt(error)
        raise _refused(f"one of the files {sorted(files.values())} cannot be used: {error}") from error
    if bool(user) != bool(password or password_file):
        raise _refused("a login needs a user and a password, as in 'etcd://app@10.0.0.5?password_file=/run/secret'")
    return EtcdAddress(
        f"{scheme}://{servers}", tuple(map(_server, servers.split(","))), tls, user, password_file, password
    )


def _server(text: str) -> tuple[str, int]:
    found = _SERVER.fullmatch(text)
    if found is None or not 0 < (port := int(found[2] or _PORT)) < 1 << 16:
        raise _refused("expected servers as HOST or HOST:PORT, separated by commas")
    return found[1].strip("[]"), port


def _refused(why: str) -> ConfigurationError:
    return ConfigurationError(f"Invalid etcd address: {why.removesuffix('.')}.")
