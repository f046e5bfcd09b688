"""Decides whether a process serves, which means that it runs schedules, leader hooks and shard functions.

The functions here are pure. In this table of the rules of `decide`, the first row that applies decides. A test compares
it with the code. When you change it, also update "Background work" in docs/reference/processes.md.

| entry point | the process | serves |
|---|---|---|
| any | is in the startup or shutdown of an ASGI application, or the shutdown of Celery | no |
| any | is `coord worker` | yes |
| any | has `COORD_SERVE=0` or `serve=False` | no |
| any | has a plugin that has seen a real request or an ASGI server | yes |
| `from_env` | only supervises another, as a reloader does | no |
| `from_env` | has started the coordinator, itself or through the Celery plugin | yes |
| `from_env` | is a server's master or a pool process | no |
| `from_env` | has `COORD_SERVE=1` or `serve=True` | yes |
| `from_env` | has loaded a plugin, and is neither a command nor a test run | yes |
| `from_env` | is any other process | no |
| others | has `COORD_SERVE=1` or `serve=True` | yes |
| others | is recognized as something other than a worker | no |
| others | is any other process | yes |

A wrong guess about which process should run background work is silent, so a handle from `from_env` serves only on
request.
"""

from enum import IntEnum, auto
from typing import Literal, NamedTuple

START_ADVICE = "call start() or wait(), or use a plugin from coord.contrib, which may wait for the first request"
BROKER_REASON = "the Celery plugin waits until the worker has connected to its broker"
BROKER_ADVICE = "check that the broker is reachable"


class Evidence(IntEnum):
    """Why a process should serve, from the weakest reason to the strongest."""

    NONE = auto()
    #: It has loaded an application with a plugin. That is true of a server's master too.
    LOADED = auto()
    #: The application has called `start`. A reloader runs that code too.
    STARTED = auto()
    #: It handles real requests.
    REQUESTS = auto()
    #: It is `coord worker`, which may share COORD_SERVE=0 with the web server, or it belongs to `coord.testing`.
    DEDICATED = auto()


#: The process forks a server's workers, runs tasks for its parent, only supervises a child, or runs a short command.
Kind = Literal["master", "child", "supervisor", "command"]


class Role(NamedTuple):
    """What a process does instead of being a long-lived worker."""

    kind: Kind
    #: A clause for log messages.
    reason: str
    #: `Decision.advice` for a master or a child with a handle from `coord.from_env`.
    advice: str = "call start() in it"


class Facts(NamedTuple):
    #: Why a plugin or the test kit holds the work back, or "".
    suspension: str = ""
    evidence: Evidence = Evidence.NONE
    #: COORD_SERVE, or else the `serve` argument.
    setting: bool | None = None
    #: The handle is from `coord.from_env`.
    is_explicit: bool = False
    role: Role | None = None
    #: The program may load a web application for another purpose, as a test runner or a Flask command does.
    is_other_program: bool = False
    #: This is a child of `multiprocessing` that has inherited a running coordinator, and has not called `start`.
    has_only_inherited: bool = False
    #: COORD_SERVE is set, so the `serve` argument has no effect.
    has_variable: bool = False
    #: The Celery plugin will start the work when the worker is ready.
    awaits_broker: bool = False


class Decision(NamedTuple):
    serves: bool
    #: A clause for log messages.
    reason: str
    #: The kind of this process, if it serves after all when no other process does. A program may have declared its work
    #: only in such a process.
    fallback: Kind | None = None
    #: If the process does not serve, what would change that. It completes "If this process should run the work, ...".
    advice: str = ""


def decide(facts: Facts) -> Decision:
    """Return whether the process serves while its coordinator is running, and why."""
    role = facts.role
    if facts.suspension:
        return Decision(False, facts.suspension)  # temporary, so it is never reported
    if facts.evidence is Evidence.DEDICATED:
        return Decision(True, "it is a dedicated worker")
    if facts.setting is False:
        return _switched_off(facts)
    if facts.evidence is Evidence.REQUESTS:
        return Decision(True, "it handles requests")

    if facts.is_explicit:
        if role and role.kind == "supervisor":
            return Decision(False, role.reason, advice="run it as the server or as `coord worker` instead")
        if facts.evidence is Evidence.STARTED:
            return Decision(True, "it has been started")
        if role and role.kind in ("master", "child"):  # they inherit COORD_SERVE, and load the plugin
            return Decision(False, role.reason, advice=role.advice)
        if facts.setting:
            return Decision(True, "it has COORD_SERVE=1 or serve=True")
        if facts.evidence is Evidence.LOADED and not role and not facts.is_other_program:
            return Decision(True, "it has loaded an application with a plugin")
        if facts.awaits_broker:
            return Decision(False, BROKER_REASON, advice=BROKER_ADVICE)
        reason = "start() has not been called, and no plugin has seen a server or a request"
        return Decision(False, reason, advice=START_ADVICE)

    if facts.setting:
        return Decision(True, "it has COORD_SERVE=1 or serve=True")
    advice = "set COORD_SERVE=1" if facts.has_variable else "pass serve=True"
    if facts.has_only_inherited:
        return Decision(False, "it is a multiprocessing child that has not called start()", "child", advice)
    if role:
        return Decision(False, role.reason, role.kind if role.kind in ("master", "child") else None, advice)
    return Decision(True, "it may be a long-lived worker")


def _switched_off(facts: Facts) -> Decision:
    """Return the decision for COORD_SERVE=0 or serve=False. Its advice includes any other step that is needed."""
    if facts.has_variable:
        reason = "it has COORD_SERVE=0"
        advice = "set COORD_SERVE=1 for it"
    else:
        reason = "its coordinator was created with serve=False"
        advice = "remove that argument"
    # serve=True would also apply to the commands and tests that import the same module.
    if not (then := decide(facts._replace(setting=True if facts.has_variable else None))).serves:
        advice = f"{advice}, and {then.advice}"
    return Decision(False, reason, advice=advice)
