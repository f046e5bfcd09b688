"""Parses PostgreSQL URLs. This module does not need the driver.

In a malformed URL, any part may belong to the password, so errors do not quote the URL.
"""

import re
from contextlib import suppress
from dataclasses import dataclass, field
from difflib import get_close_matches
from urllib.parse import quote, unquote

from coord._backends.stores import POSTGRES_SCHEME
from coord.errors import ConfigurationError

_SECRETS = "password", "sslpassword", "oauth_client_secret", "scram_client_key", "scram_server_key"
#: The parameters of libpq 18.
_LIBPQ = {
    *_SECRETS,
    *("application_name", "channel_binding", "client_encoding", "connect_timeout", "dbname"),
    *("fallback_application_name", "gssdelegation", "gssencmode", "gsslib", "host", "hostaddr", "keepalives"),
    *("keepalives_count", "keepalives_idle", "keepalives_interval", "krbsrvname", "load_balance_hosts"),
    *("max_protocol_version", "min_protocol_version", "oauth_client_id", "oauth_issuer", "oauth_scope", "options"),
    *("passfile", "port", "replication", "require_auth", "requirepeer", "service", "ssl_max_protocol_version"),
    *("ssl_min_protocol_version", "sslcert", "sslcertmode", "sslcompression", "sslcrl", "sslcrldir", "sslkey"),
    *("sslkeylogfile", "sslmode", "sslnegotiation", "sslrootcert", "sslsni", "target_session_attrs"),
    *("tcp_user_timeout", "user"),
}
#: Options of other drivers are ignored, unless they resemble one of libpq's. These are known not to be typos.
_FOREIGN = "socket_timeout", "connection_timeout", "connection_limit", "command_timeout"
_ABOUT_SECURITY = re.compile(r"ssl|tls|cert|crypt|secur|verif", re.I)
_SSL_MODES = "disable", "allow", "prefer", "require", "verify-ca", "verify-full"
#: The values of `ssl` and `sslmode` in other drivers.
_SSL_SYNONYMS = {"true": "require", "1": "require", "no-verify": "require", "false": "disable", "0": "disable"}
_DEFAULTS = {
    "connect_timeout": "5",
    "fallback_application_name": "coord",
    "keepalives_idle": "30",
    "keepalives_interval": "10",
    "keepalives_count": "3",
}

_QUERY = re.compile(r"\?(?=[\w.-]+=|$)")
_SERVER = re.compile(r"(?:\[(?P<ipv6>[\w:.%-]+)\]|(?P<host>[\w.%~-]*))(?::(?P<port>[0-9]*))?")
#: A socket's directory, as `Address.shown` has it.
_SHOWN_SOCKET = re.compile(r"(?<![^,])\[(/[^\]]*)\]")
_ENCODE = "Percent-encode special characters in the user, password and database, such as %40 for @ and %2F for /"
_FORM = f"Use postgresql://USER:PASSWORD@HOST:PORT/DATABASE?sslmode=require. {_ENCODE}"


@dataclass(frozen=True)
class Address:
    #: The URL without its password and options.
    shown: str
    #: libpq's connection parameters. `host` and `port` are lists of the same length, if both are present.
    parameters: dict[str, str] = field(repr=False)

    @property
    def has_secret(self) -> bool:
        return any(map(self.parameters.get, _SECRETS))

    def redact(self, text: str) -> str:
        """Return `text` without the password."""
        for secret in filter(None, map(self.parameters.get, _SECRETS)):
            # Masking a short password inside other words would garble the text and reveal the password.
            text = re.sub(rf"(?<!\w){re.escape(secret)}(?!\w)", "***", text)
        return text


def parse(url: str) -> Address:
    """Parse a URL in the syntax of libpq, SQLAlchemy or dj-database-url. Raises ConfigurationError."""
    url = url.strip()
    if (scheme := POSTGRES_SCHEME.match(url)) is None:
        raise _invalid("it does not start with postgresql://", _FORM)
    if "://" in (rest := url[scheme.end() :]):
        raise _invalid("it contains a second URL", f"List all servers in one, as in postgresql://a,b/db. {_ENCODE}")
    head, query = [*_QUERY.split(rest, maxsplit=1), ""][:2]
    login, _, location = head.rpartition("@")
    user, _, password = login.partition(":")
    servers, slash, database = _SHOWN_SOCKET.sub(lambda match: quote(match[1], safe=""), location).partition("/")
    # Without a path after the last @, that character may belong to the name of the database.
    if "/" in user or ("/" in password and not slash) or re.search(r"[/?\r\n]|[&; ]\w+=", database):
        raise _invalid("its parts cannot be told apart", _FORM)
    if password == "***":
        raise _invalid(
            "its password is ***, which is how str() masks the password of a SQLAlchemy URL",
            "Pass url.render_as_string(hide_password=False)",
        )
    found = {"user": _decode(user), "password": _decode(password), "dbname": _decode(database)}
    options = _options(query, plus_is_space="+" in scheme[0])
    found |= {name: value for name, value in options if name in _LIBPQ}
    found |= _servers(servers, options) | _ssl_mode(options)
    found = {name: value for name, value in found.items() if value}
    if any("password=" in value.lower() for name, value in found.items() if name not in _SECRETS):
        raise _invalid("a password is part of another value", "Start the options with ?, and separate them with &")
    if "," in found.get("host", "") + found.get("hostaddr", ""):
        found.setdefault("target_session_attrs", "read-write")
    return Address(_shown(found), _DEFAULTS | found)


def _invalid(problem: str, remedy: str) -> ConfigurationError:
    return ConfigurationError(f"Invalid PostgreSQL address: {problem}. {remedy}.")


def _decode(text: str) -> str:
    with suppress(UnicodeError):  # the exception contains the text, so it must not be chained
        if b"\0" not in (decoded := unquote(text, errors="strict")).encode():
            return decoded
    raise _invalid("it contains a NUL character, or bytes that are not UTF-8", "Write a percent sign as %25")


def _options(query: str, plus_is_space: bool) -> list[tuple[str, str]]:
    """Return the names and values in `query`. Only libpq takes a plus sign literally."""
    options: list[tuple[str, str]] = []
    for item in filter(None, query.split("&")):
        name, equals, value = item.partition("=")
        name = "dbname" if name == "database" else name
        if (name not in _LIBPQ and "@" in item) or not equals or not re.fullmatch(r"[\w.-]+", name):
            raise _invalid("an option does not have the form NAME=VALUE", _FORM)
        if name not in (*_LIBPQ, *_FOREIGN, "ssl", "requiressl", "unix_sock"):
            similar = get_close_matches(name.lower(), _LIBPQ, 1, 0.75)
            if similar or _ABOUT_SECURITY.search(name):
                may_be_secret = "@" in query or any(earlier in _SECRETS for earlier, _ in options)
                raise _invalid(
                    "it has an unknown option" + ("" if may_be_secret else f", {name!r}"),
                    f"Did you mean {similar[0]}? Otherwise, remove it" if similar else "Use sslmode and sslrootcert",
                )
            if re.search(r"[?;]\w+=", value):
                raise _invalid("an option is part of another value", "Separate the options with &")
        options.append((name, _decode(value.replace("+", " ") if plus_is_space or name == "options" else value)))
    return options


def _servers(authority: str, options: list[tuple[str, str]]) -> dict[str, str]:
    """Return `host` and `port`. As in libpq, the options override the part before the path."""
    servers = []
    for text in authority.split(","):
        if (match := _SERVER.fullmatch(text)) is None:
            raise _invalid("a host or port is malformed", _FORM)
        servers.append((_decode(match["ipv6"] or match["host"]), match["port"] or ""))
    if listed := [host for name, value in options if name == "host" and value for host in value.split(",")]:
        port = servers[0][1] if len(servers) == 1 else ""
        servers = [_listed_server(host, port) for host in listed]
    if path := dict(options).get("unix_sock"):  # pg8000 names the socket instead of its directory
        directory, _, port = path.partition("/.s.PGSQL.")
        servers = [(directory, port)]
    hosts, ports = [host for host, _ in servers], [port for _, port in servers]
    if given := [port for name, value in options if name == "port" and value for port in value.split(",")]:
        ports = given * len(hosts) if len(given) == 1 else given
    if any(port and not (re.fullmatch(r"[0-9]{1,5}", port) and 0 < int(port) < 65536) for port in ports):
        raise _invalid("a port is not a number from 1 to 65535", _FORM)
    if (len(ports) != len(hosts) and any(hosts)) or (len(hosts) > 1 and not all(hosts)):
        raise _invalid("its hosts and ports do not match", "List the servers as in postgresql://a:5432,b:5433/db")
    return {"host": ",".join(hosts), "port": ",".join(ports) if any(ports) else ""}


def _listed_server(text: str, default_port: str) -> tuple[str, str]:
    """Split SQLAlchemy's HOST:PORT. The colons in a socket directory or a bare IPv6 address are not separators."""
    match = _SERVER.fullmatch(text)
    return (match["ipv6"] or match["host"], match["port"] or default_port) if match else (text, default_port)


def _ssl_mode(options: list[tuple[str, str]]) -> dict[str, str]:
    """Return `sslmode`. If several options set it, the strictest applies."""
    values = [value.lower() for name, value in options if name in ("sslmode", "ssl", "requiressl")]
    modes = [_SSL_SYNONYMS.get(value, value) for value in values]
    if not set(modes) <= set(_SSL_MODES):
        raise _invalid("sslmode has an unknown value", f"Use one of {', '.join(_SSL_MODES)}")
    return {"sslmode": max(modes, key=_SSL_MODES.index)} if modes else {}


def _shown(found: dict[str, str]) -> str:
    hosts, ports = (found.get("host") or found.get("hostaddr", "")).split(","), found.get("port", "").split(",")
    servers = ",".join(
        (f"[{host}]" if ":" in host or "/" in host else host) + (port and f":{port}")
        for host, port in zip(hosts, ports * len(hosts), strict=False)
    )
    user = f"{found['user']}@" if "user" in found else ""
    return f"postgresql://{user}{servers}/{found.get('dbname', '')}"
