"""The address of an etcd cluster: `etcd[s]://[USER[:PASSWORD]@]HOST[:PORT],...[?ca=&cert=&key=&password_file=]`."""

from __future__ import annotations

import re
import ssl
from dataclasses import dataclass, field
from pathlib import Path
from urllib.parse import unquote

from coord.errors import ConfigurationError
from coord.system.paths import expand_path
from coord.system.texts import decode

_PORT = 2379
_ADDRESS = re.compile(r"(etcds?)://(?:([^/?]*)@)?([^/?@]+)/?(?:\?(.*))?")
_SERVER = re.compile(r"((?:[\w-]{1,63}\.)*[\w-]{1,63}\.?|\[[0-9a-fA-F:.]+\])(?::(\d{1,5}))?", re.ASCII)
_TLS_FILES = {"ca", "cert", "key"}


@dataclass(slots=True, frozen=True)
class Address:
    #: Scheme and servers, without login and files: what may be shown to others.
    shown: str
    #: (host, port)
    servers: tuple[tuple[str, int], ...]
    tls: ssl.SSLContext | None
    user: str
    password: str = field(repr=False)


def parse(text: str) -> Address:
    """Read an address, and the files that it names. ConfigurationError, which never quotes it: it may have a secret."""
    found = _ADDRESS.fullmatch(text)
    if found is None:
        raise _refused("expected one as 'etcd://10.0.0.5:2379,10.0.0.6:2379', without a path")
    scheme, login, servers, query = found.groups("")
    pairs = [pair.partition("=") for pair in query.split("&") if pair]
    files = {name: expand_path(unquote(path)) for name, _, path in pairs}
    if files.keys() - _TLS_FILES - {"password_file"} or not all(files.values()):
        raise _refused("after '?' there may be ca=, cert=, key= and password_file=, each with a path")
    if scheme == "etcd" and files.keys() & _TLS_FILES:
        raise _refused("ca=, cert= and key= are for TLS; begin it with etcds://")
    if "key" in files and "cert" not in files:
        raise _refused("key= needs cert=")
    user, _, password = map(unquote, login.partition(":"))
    try:
        if "password_file" in files:
            password = decode(Path(files["password_file"]).read_bytes()).rstrip("\r\n")
        tls = _tls(files) if scheme == "etcds" else None
    except (OSError, ValueError) as error:
        raise _refused(f"one of the files {sorted(files.values())} cannot be used: {error}") from error
    if bool(user) != bool(password):
        raise _refused("a login needs a user and a password, as 'etcd://app@10.0.0.5?password_file=/run/secret'")
    return Address(f"{scheme}://{servers}", tuple(map(_server, servers.split(","))), tls, user, password)


def _server(text: str) -> tuple[str, int]:
    found = _SERVER.fullmatch(text)
    if found is None or not 0 < (port := int(found[2] or _PORT)) < 1 << 16:
        raise _refused("expected servers as HOST or HOST:PORT, with commas between them")
    return found[1].strip("[]"), port


def _tls(files: dict[str, str]) -> ssl.SSLContext:
    context = ssl.create_default_context(cafile=files.get("ca"))
    if "cert" in files:
        # With no password at all, OpenSSL would ask the terminal for that of an encrypted key.
        context.load_cert_chain(files["cert"], files.get("key"), password="")
    return context


def _refused(why: str) -> ConfigurationError:
    return ConfigurationError(f"the address of etcd: {why}")
