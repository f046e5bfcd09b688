"""`coord.from_env`: chooses between `coord.open` and a client, according to the `COORD_*` environment variables."""

import os
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import fields
from functools import partial
from typing import Any, Literal, cast

import coord.peer_list as peer_list
from coord._backends.client import ClientBackend, process_name
from coord._backends.postgres.address import parse
from coord._backends.second_group import announce_replaced, guard_of
from coord._backends.settings import Settings, merge, read
from coord._backends.shared import MODES, SharedBackend, check_mode
from coord._backends.stores import store_of
from coord._backends.temporary_group import TemporaryGroup
from coord._client.loop import Loop
from coord._consensus.security.keys import Keys, check_keys
from coord._coordinator.coordinator import Coordinator, backend_of
from coord._entry_points.client import Client
from coord._entry_points.opening import Opened
from coord._features.calls.caller import Caller, CallerVar, HasCaller, caller_of
from coord._features.healthcheck import watch_health
from coord._features.stopping import exits
from coord._features.usage.callbacks import check_sync
from coord._logs.logs import Log
from coord._process import frameworks
from coord._settings import setting_warnings, variables
from coord._settings.paths import expand_path
from coord._settings.setting_warnings import Mistake
from coord._text.strings import plain
from coord.errors import ConfigurationError
from coord.metrics.default_registry import GLOBAL_REGISTRY, Registry, Unset
from coord.options import Options, options_or_default
from coord.peer_list import DnsName

_log = Log("coord.host")

#: The settings that make a process a member of a group of several machines, and so contradict `endpoints`.
_MEMBERSHIP = ("peers", "seeds", "voters", "expect", "on_majority_lost", "bind", "advertise", "join", "leave_on_stop")
#: For each way to find a group, the defaults that belong to another way.
_REPLACES = {
    "endpoints": _MEMBERSHIP,
    "peers": ("endpoints", "seeds", "voters", "expect", "on_majority_lost"),
    "seeds": ("endpoints", "peers"),
    "data_dir": ("endpoints",),
}

_CHOSEN: CallerVar[tuple[Settings, Keys | None] | None] = CallerVar(lambda: None, per_lifetime=False)


def from_env(
    *,
    data_dir: str | os.PathLike[str] | None = None,
    endpoints: Sequence[str] | str | None = None,
    group: str = "coord",
    name: str | None = None,
    bind: str | None = None,
    advertise: str | None = None,
    peers: Mapping[str, str] | str | None = None,
    seeds: Sequence[str] | str | None = None,
    voters: int | None = None,
    expect: int | None = None,
    on_majority_lost: Literal["wait", "recover"] | None = None,
    keys: Keys | None = None,
    insecure: bool = False,
    options: Options | None = None,
    metrics: int | str | None = None,
    registry: Registry | Unset | None = GLOBAL_REGISTRY,
    stop_on_sigterm: bool = False,
    mode: Literal["auto", "thread", "process"] = "auto",
    healthcheck: Callable[[], object] | None = None,
    serve: bool | None = None,
) -> Client:
    """Return a handle on the deployment that the `COORD_*` environment variables describe. Starts nothing.

    Each argument is a default, which the variable of the same name overrides: COORD_DATA_DIR for `data_dir`, and so on.
    With endpoints, the handle is a client of a coord group, etcd or PostgreSQL, as from `coord.connect`. Otherwise the
    processes of this machine share a member, as with `coord.open`.

    The handle connects on first use in each process, including forked children, and can be restarted after `stop()`.
    A process runs schedules, leader functions and shard functions only after `start()`, a `with` statement, `wait()` or
    a plugin from `coord.contrib`, or if COORD_SERVE=1 is set. A forked child does not inherit a `start()`.

    Under pytest, unittest, doctest, nose2 and Django's test runner, the first use connects to a temporary group
    instead, unless you call `start()` or set COORD_REAL_GROUP=1. See docs/guides/testing.md.

    A restarted handle has a new session, without its holds, ephemeral keys, watches and party memberships. A candidate
    campaigns again if `volunteer()` was called before the first start, once its previous leader function has returned.

    data_dir: a dedicated directory for the member's log and snapshots, which the processes of this machine share. A
        client ignores it.
    endpoints: the addresses of members, "dns+tcp://HOST:PORT", or the URL of etcd or PostgreSQL. See `addresses` of
        `coord.Client`.
    group: the group's name. Members of different groups reject each other.
    name: the member's stable name. None creates a single-member group that opens no port. Each process, also of a
        client, is named `NAME-PID`.
    bind: the address to listen on, `tcp://address:port` or `ipc://path`. Required if there are other members.
    advertise: the address that other members connect to, if it differs from `bind`.
    peers: the names and addresses of all members, including this one, as a mapping or as a string for
        `coord.peer_list.read`. All initial members must pass the same names. After bootstrap, `peers` is used only
        to locate members.
    seeds: an alternative to `peers`: the addresses of some members, as a list or a comma-separated string. This
        member joins or rejoins their group, or bootstraps one with them. It waits while no seed is reachable.
        With `voters`, "dns+tcp://HOST:PORT" tracks all addresses of HOST. In that case `bind` defaults to PORT on
        every interface, `advertise` to the local address that DNS lists, `expect` to `voters`, and `name` to the
        host name plus a random suffix that is stored in `data_dir`. `bind` and `advertise` must then use PORT, and
        the host in `advertise` must be an IP address. Without `advertise`, the host in `bind` must be an IP address
        or `*`. The system may send one DNS query for each search domain. To avoid the extra queries, use a fully
        qualified HOST with a trailing dot, such as `orders.shop.svc.cluster.local.`. A slow name server does not
        delay the member.
    expect: how many of `peers` must be running to bootstrap the group. It must be a majority, and defaults to all.
        With fewer than all, members with wiped disks can create a second group, so remove the setting once the
        group has started. With `seeds`, this is the number of seeds that must report that they have no data. It must
        then be more than half of them, and defaults to all. A member need not list itself in `seeds`. If `expect` is
        one greater than the number of seeds, as with two addresses and `expect=3`, the member's own address counts as
        the missing seed. With an even higher `expect`, the process can only join a group.
    voters: the number of voters to maintain: 3, 5 or 7. The group then adds, promotes and removes members
        automatically. Requires `seeds` and `data_dir`, but the directory is disposable. With None, the membership
        changes only on request. Cannot be combined with `peers` or `leave_on_stop`. If the group has too many
        voters, the oldest voter becomes a learner.
    on_majority_lost: what to do when the group has lost a majority of its voters. With "wait", the group stays
        unavailable. With "recover" and DNS seeds, the survivors continue as a new group once DNS no longer lists
        the others. Recovery may lose acknowledged writes.
    keys: CURVE keys that encrypt all connections and reject unknown peers. See `coord.Keys`. Without keys, the
        member may listen only on local addresses.
    insecure: allow listening on a non-local address without keys. Anyone who can connect then has full access.
    options: see `coord.Options`. A client uses the options for sessions, timeouts and its own pending requests.
    metrics: the port, or "address:port", for metrics, health checks and the status page. See `coord.metrics.http`.
        Among the clients from `from_env` on one machine, the first process to connect serves the metrics of all, and
        another process takes over when that one exits.
    registry: a prometheus_client registry. None disables metrics. In every process that shares a member, the registry
        exposes the metrics of the member and of all those processes.
    stop_on_sigterm: make SIGTERM exit the program like `sys.exit`, unless the program has its own handler. Intended
        for scripts.
    mode: where this machine's member runs. With "process", it runs in a helper process, so a worker that holds the GIL
        does not stall the other workers. That is always the case with gevent. "auto" starts the member on a thread,
        and moves it to a helper process after 10 s of CPU-bound threads. The mode has no effect on a client.
    healthcheck: a function that is called periodically on a dedicated thread of each connected process, and must
        return a true value. Renewals of the session stop `session_ttl` after the last successful check. The process
        therefore loses its locks up to twice `session_ttl` after that check, although it can still acquire new ones.
        This setting has no variable. See also `session.beat()`.
    serve: False keeps this process from running background work, even after `start()`. True has the effect of
        COORD_SERVE=1, even in commands and tests that import the handle. The variable takes precedence.

    Some variables also override other arguments. COORD_ENDPOINTS replaces the defaults that describe a member, and
    COORD_DATA_DIR, COORD_PEERS or COORD_SEEDS replaces `endpoints`. COORD_SEEDS replaces `peers` and its `expect`.
    COORD_PEERS makes the group fixed, and replaces `seeds` with its `voters`, `expect` and `on_majority_lost`.
    COORD_SECRET or COORD_KEY replaces `keys`, and COORD_OPTIONS replaces only the fields of `options` that it names.

    With etcd or PostgreSQL, the variables for members and keys are ignored, and a warning names them. `keys` is
    ignored too if COORD_ENDPOINTS selects one of those backends.

    The member's helper process cannot start in a frozen application (PyInstaller), without an interpreter binary, or
    after coord's files have been replaced. coord then logs a warning and runs the member on a thread. Under gevent it
    uses greenlets, which a CPU-bound greenlet or a slow disk can stall.

    With the mode "auto", the member stays on its thread if a helper could affect the application. That is the case if
    this process has children, handles SIGCHLD or is a subreaper, or if PID 1 is part of the application. The member
    also stays while a `coord` command is connected, if the `metrics` port serves the application's own metrics, and on
    systems other than Linux.

    With the mode "process" and under gevent, the helper is a child of the worker, so a loop that calls `os.wait()`
    until no children remain hangs. With "auto", `os.wait()` may return the PID of the shell that starts the helper.

    Raises ConfigurationError for an invalid or contradictory setting. The message names the variable.

    The start raises ConfigurationError if this machine seems to be alone by accident, or if a service's next deployment
    could lose its data directory. See "Checks at the start" in docs/reference/settings.md.
    """
    setting_warnings.log(setting_warnings.misspellings())
    options = options_or_default(options)
    check_mode(mode)
    if healthcheck is not None:
        check_sync(healthcheck, "healthcheck")
    defaults = {
        "data_dir": data_dir,
        "endpoints": endpoints,
        "group": group,
        "name": name,
        "bind": bind,
        "advertise": advertise,
        "peers": peers,
        "seeds": seeds,
        "voters": voters,
        "expect": expect,
        "on_majority_lost": on_majority_lost,
        "insecure": insecure,
        "metrics": metrics,
        "mode": mode,
    }
    given = {setting: plain(value) for setting, value in defaults.items() if value is not None}
    with _reporting_unprocessed_values(given):
        for switch in ("single_machine", "real_group"):
            variables.switch(switch)  # only validates it
        settings, path = _choose(given, options)
        keys = _choose_keys(settings, check_keys(keys, None))
        with settings.naming_sources():
            here = _connect(settings, keys, registry) if settings.endpoints else _open(settings, path, keys, registry)
    caller, deployment = caller_of(here), _describe(settings, keys)
    late = _LateVariables(settings, keys)
    if guard := guard_of(here):
        guard.reads_variables = True
        if settings.is_alone:
            guard.finders = [partial(_find_mistakes, given, settings), late.find_mistakes]
            guard.is_fallback = not variables.text("data_dir")
    caller.serving.set_argument(serve)
    exits.exit_on_sigterm(stop_on_sigterm)
    caller.serving.explicit = True
    if healthcheck is not None:
        caller.at_each_start(partial(watch_health, here.session, healthcheck=healthcheck))
    # Not now, because applications often configure logging after they have imported their coordinator.
    reports: list[Callable[[Loop], None]] = [partial(_log_deployment, deployment, _describe_unused(settings))]
    reports.append(late.watch)
    place = _as_text(settings.endpoints or settings.peers or settings.seeds or settings.data_dir)
    local_dir = place if settings.is_alone else ""
    caller.lifecycle.group_choice = TemporaryGroup(here, f"{settings.group} {place}", registry, local_dir)
    caller.at_each_start(partial(_in_real_group, caller, reports))
    _CHOSEN.set(caller, (settings, keys))
    with suppress(TypeError, ValueError, OSError):  # a default that a variable has replaced may be invalid
        if data_dir and not os.path.isabs(os.path.expanduser(data_dir)):
            _protect_if_replaced(caller, settings, os.path.realpath(data_dir))
    return here


def declare_django_default(here: HasCaller, data_dir: str) -> None:
    """Treat the `data_dir` that Django's plugin has passed to `from_env` like a relative path. Private to coord."""
    caller = caller_of(here)
    if chosen := _CHOSEN.get(caller):
        _protect_if_replaced(caller, chosen[0], os.path.realpath(data_dir))
        if guard := guard_of(here):
            guard.is_django_default = "data_dir" not in chosen[0].sources


def _protect_if_replaced(caller: Caller, settings: Settings, default: str) -> None:
    """Keep a process that lacks this one's variables from creating a group in the real path `default`."""
    setting = "endpoints" if settings.endpoints else "data_dir"
    if setting in settings.sources and (settings.endpoints or settings.data_dir != default):
        source = variables.name_of(setting if variables.text(setting) else "config")
        caller.at_each_start(partial(_in_real_group, caller, [partial(announce_replaced, default, source)]))


def _find_mistakes(arguments: Mapping[str, object], settings: Settings) -> list[Mistake]:
    mistakes = setting_warnings.alone_by_accident(arguments)
    if arguments.get("endpoints") and "data_dir" in settings.sources:
        mistakes.append(setting_warnings.overridden_endpoints(settings.sources["data_dir"]))
    return mistakes


@contextmanager
def _reporting_unprocessed_values(arguments: Mapping[str, object]) -> Iterator[None]:
    """Report comments and unexpanded variables in the block's ConfigurationError, or else as warnings."""
    warnings = setting_warnings.unprocessed_values(arguments)
    try:
        yield
    except ConfigurationError as error:
        if not warnings:
            raise
        raise ConfigurationError(" ".join([f"{str(error).removesuffix('.')}.", *warnings])) from None
    setting_warnings.log(warnings)


class _LateVariables:
    """Reports variables that were set after `from_env` had read them, typically by load_dotenv()."""

    def __init__(self, settings: Settings, keys: Keys | None) -> None:
        self._is_alone = settings.is_alone
        self._in_effect = _as_variables(settings, keys) | {"COORD_MODE": settings.mode}
        self._seen = {name: variables.text(name) for name in variables.DEPLOYMENT}

    def watch(self, loop: Loop) -> None:
        self._check(loop.name, variables.DEPLOYMENT)
        if self._is_alone:  # the first use may also precede load_dotenv()
            loop.periodic_tasks.append(partial(self._check, loop.name, setting_warnings.LINKS))

    def find_mistakes(self) -> list[Mistake]:
        names = " and ".join(map(variables.name_of, self._changed(setting_warnings.LINKS_AND_FILE)))
        return [setting_warnings.set_too_late(names)] if names else []

    def _changed(self, names: Iterable[str]) -> dict[str, str]:
        return {
            name: value
            for name in names
            if (value := variables.text(name))
            and value not in (self._seen[name], self._in_effect.get(variables.name_of(name)))
        }

    def _check(self, process: str, names: Iterable[str]) -> None:
        if late := self._changed(names):
            self._seen |= late
            _log.warning(
                "%s: ignoring %s, set after from_env() had read the environment. %s %s",
                process,
                ", ".join(map(variables.name_of, late)),
                setting_warnings.ALONE if self._is_alone else "The earlier settings still apply.",
                setting_warnings.LOAD_EARLIER,
            )


def _choose(defaults: dict[str, Any], options: Options | None) -> tuple[Settings, Any]:
    """Merge the variables and the file into `defaults`, and reject contradictions.

    Also return the data directory as it was configured. In the settings, it is an absolute path.
    """
    found, sources = read(os.environ)
    mode = (variables.text("mode") or "").lower()
    if mode in MODES:
        found["mode"] = mode
        sources["mode"] = "COORD_MODE"
    elif mode:  # not an error, because an application may have its own variable of this name
        setting_warnings.log(
            [f"COORD_MODE is invalid. The mode remains {defaults['mode']!r}. Set it to auto, thread or process."]
        )
    if "endpoints" in found:
        # The file and the defaults may describe a member. An image may also set COORD_DATA_DIR.
        conflicts = [name for name in _MEMBERSHIP if found.get(name) and sources[name] == variables.name_of(name)]
        # An external store leaves no doubt about the intent, so one variable is enough to move an application there.
        if conflicts and not store_of(found["endpoints"]):
            names = " and ".join(sources[name] for name in conflicts)
            raise ConfigurationError(
                f"COORD_ENDPOINTS cannot be combined with {names}. A process is either a client or a member. Unset "
                f"{names} to connect as a client, or unset COORD_ENDPOINTS to run a member."
            )
    elif "control" in found:
        raise ConfigurationError(
            f"{sources['control']} sets a control address, which only `coord node` supports. The application's member "
            "has its control socket in the data directory. Remove that setting, or set COORD_ENDPOINTS to connect to "
            "that member."
        )
    replaced = {name for way, names in _REPLACES.items() if way in found for name in names}
    if "seeds" in found and "peers" in defaults:
        replaced.add("expect")  # it counts the peers
    merged = {name: value for name, value in defaults.items() if name not in replaced} | found
    if isinstance(merged.get("peers"), str):
        merged["peers"] = peer_list.read(merged["peers"])
    if merged.get("endpoints") and "endpoints" not in found:
        for name in filter(merged.get, _MEMBERSHIP):
            raise ConfigurationError(
                f"endpoints= cannot be combined with {sources.get(name, f'{name}=')}. A process is either a client or "
                "a member. Remove one of the two."
            )
    if isinstance(path := merged.get("data_dir"), str | os.PathLike) and os.fspath(path) and "\0" not in str(path):
        merged["data_dir"] = os.path.realpath(expand_path(path))  # the process may change its working directory
    if not (merged.get("endpoints") or merged.get("data_dir")):
        raise ConfigurationError(
            "No deployment is configured. Pass data_dir= or set COORD_DATA_DIR to run a member on this machine, or set "
            "COORD_ENDPOINTS to connect to a group, etcd or PostgreSQL."
        )
    return merge(merged, sources, options), path


def _choose_keys(settings: Settings, default: Keys | None) -> Keys | None:
    sources = settings.sources
    if settings.store:
        return None if "endpoints" in sources else default
    keys = settings.load_keys()
    if keys is not None and settings.secret and settings.secret.strip() != keys.secret.hex():
        raise ConfigurationError(
            f"COORD_SECRET differs from the key in the file that {sources['key']} names. Remove one of the two."
        )
    return keys or default


def _connect(settings: Settings, keys: Keys | None, registry: Registry | Unset | None) -> Client:
    if settings.name is not None and not isinstance(settings.name, str):
        raise ConfigurationError(f"name={settings.name!r}: expected a string")
    client = Client(
        settings.addresses,
        group=settings.group,
        name=process_name(settings.name),
        options=settings.options,
        keys=keys,
        metrics=settings.metrics,
    )
    backend = backend_of(client)
    assert isinstance(backend, ClientBackend)
    backend.share_with_children(settings.name, registry)
    return client


def _open(settings: Settings, data_dir: Any, keys: Keys | None, registry: Registry | Unset | None) -> Client:
    return Opened(
        settings.name,
        data_dir=data_dir,
        group=settings.group,
        options=settings.options,
        keys=keys,
        registry=registry,
        metrics=settings.metrics,
        insecure=settings.insecure,
        mode=settings.mode,
        lazy=True,
        on_fork="attach",
        **{name: getattr(settings, name) for name in _MEMBERSHIP},
    )


def _in_real_group(caller: Caller, reports: Sequence[Callable[[Loop], None]], loop: Loop) -> None:
    """Call `reports`, unless `coord.testing.in_memory` or a temporary group has replaced the deployment."""
    if not (caller.serving.test_kit or caller.lifecycle.group_choice.data_dir()):
        for report in reports:
            report(loop)


def _log_deployment(deployment: str, warning: str, loop: Loop) -> None:
    log = _log.debug if frameworks.role() is frameworks.SINGLE_JOB else _log.info  # or every job would log it
    log("%s: %s", loop.name, deployment)
    if warning:
        _log.warning("%s: %s", loop.name, warning)


def _describe_unused(settings: Settings) -> str:
    """Return the warning about the variables that have no effect on an external store, or "" if none is set."""
    names = [variables.name_of(name) for name in (*_MEMBERSHIP, "secret", "key", "allowed") if getattr(settings, name)]
    if not settings.store or not (unused := [name for name in names if name in settings.sources.values()]):
        return ""
    tls = "etcds://" if settings.is_etcd else "sslmode=verify-full"
    return (
        f"ignoring {', '.join(unused)}, because {settings.store} uses neither members nor coord's keys. Unset these "
        f"variables. To encrypt the connection, use {tls} in the address."
    )


def _describe(settings: Settings, keys: Keys | None) -> str:
    """Return the log line that names the deployment. It contains no secret."""
    if settings.is_etcd:
        scheme, _, rest = str(settings.addresses).partition("://")
        role = f"a client of etcd at {scheme}://{rest.partition('?')[0].rpartition('@')[2]}"
    elif settings.is_postgres:
        role = f"a client of PostgreSQL at {parse(str(settings.addresses)).shown}"
    elif settings.endpoints:
        role = f"a client of {_as_text(settings.endpoints)}"
    elif settings.voters:
        role = f"part of an elastic group of {settings.voters} voters at {_as_text(settings.seeds)}"
    elif settings.peers or settings.seeds:
        role = f"part of a fixed group of {_as_text(settings.peers or settings.seeds)}"
    else:
        role = "part of a single-machine group"
    data = "" if settings.endpoints else f", data_dir {settings.data_dir}"
    security = "" if settings.store else ", with CURVE keys" if keys else ", without CURVE keys"
    sources = ", ".join(["the application's code", *sorted(set(settings.sources.values()))])
    return f"this process is {role} (group {settings.group!r}{data}{security}). Settings from {sources}."


def _as_text(value: object) -> str:
    """Return the value of a setting in the syntax of its variable."""
    if isinstance(value, DnsName):
        return f"dns+tcp://{value.host}:{value.port}?members={value.members}"
    if isinstance(value, Mapping):
        return ",".join(f"{name}={address}" for name, address in value.items())
    if isinstance(value, list | tuple):
        return ",".join(map(str, value))
    return str(value)


def command_variables(here: HasCaller) -> dict[str, str]:
    """Return the variables that give the `coord` command the defaults of the `from_env` call that created `here`.

    This function is private to coord. `here` may be synchronous or asynchronous, and is not started. Add the result to
    `os.environ` while `coord.cli.main.main(arguments)` runs. It may contain a secret, so do not log it. For a handle
    from `coord.open`, the result selects its data directory. For any other handle it is empty.

    Raises ConfigurationError for a client whose `keys=` lists the members in code, which no variable can express.
    """
    if (chosen := _CHOSEN.get(caller_of(here))) is None:
        backend = backend_of(cast(Coordinator, getattr(here, "sync", here)))
        return {"COORD_DATA_DIR": str(backend.config.data_dir)} if isinstance(backend, SharedBackend) else {}
    settings, keys = chosen
    if data_dir := caller_of(here).lifecycle.group_choice.data_dir():
        cleared = {variables.name_of(name): "" for name in variables.DEPLOYMENT if variables.text(name)}
        return cleared | {"COORD_DATA_DIR": data_dir, "COORD_GROUP": settings.group}
    if keys is not None and not settings.key and settings.endpoints:
        _, listed, allowed = keys.to_row()
        if listed is not None and allowed is None:
            raise ConfigurationError(
                "The coord command cannot use keys= with members= or clients=. List the public keys in a file, and "
                "set COORD_ALLOWED."
            )
    return _as_variables(settings, keys)


def _as_variables(settings: Settings, keys: Keys | None) -> dict[str, str]:
    names = ("endpoints",) if settings.endpoints else (*_MEMBERSHIP, "data_dir", "metrics", "insecure")
    values = {name: getattr(settings, name) for name in (*names, "group", "name")}
    values["options"] = " ".join(
        f"{field.name}={f'[{_as_text(value)}]' if isinstance(value, tuple) else value}"
        for field in fields(Options)
        if (value := getattr(settings.options, field.name)) != field.default
    )
    if keys is not None and not settings.key:
        values["secret"], _, values["allowed"] = keys.to_row()
    return {variables.name_of(name): _as_text(value) for name, value in values.items() if value}
