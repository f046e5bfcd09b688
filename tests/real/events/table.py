"""The rule of each ordinary event, and the cells to which it does not apply."""

from collections.abc import Collection
from dataclasses import dataclass

from real.conformance.entry_points import UNSUPPORTED
from real.events import api
from real.events.calls import CALLS, Call

RIGHT = "right"
DEPLOYMENTS = ("one_machine", "three_hosts", "postgresql")
EVENTS = {
    "exit": "The member's owner exits cleanly. No call of another worker fails.",
    "restart": "A lone process is killed and restarted. Its first call is not refused because of its predecessor.",
    "outage": "A call starts the coordinator during an outage. It uses a long timeout in full, and raises Unavailable.",
    "interrupt": "Ctrl-C arrives during the call. It reaches the caller, and nothing is left behind.",
    "default": "The default timeout runs out. The call raises or keeps waiting, but does not pretend success.",
}


@dataclass(frozen=True)
class Exempt:
    event: str
    reason: str
    labels: Collection[str]
    deployments: Collection[str] = DEPLOYMENTS
    forms: Collection[str] = tuple(api.FORMS)


_PROBE = "A health check reports an outage within a second, and raises no error."
_PROBES = [
    "Health.why_not_alive",
    "Health.why_not_ready",
    "Health.why_not_raft_leader",
    "Health.report",
    "Health.problems",
]
_WATCHES = ["ConfigMap.watch Watch.__enter__ Watch.__await__", "ConfigMap.watch (with a callback)", "Party.watch"]
_PLAIN_READS = [
    *(f"ConfigMap.{name}" for name in ("snapshot", "revision", "__getitem__", "__contains__", "__iter__", "__len__")),
    *(f"Party.{name}" for name in ("__contains__", "__iter__", "__len__", "watch")),
    "Counter.value",
]
_OBSERVE = "Election.observe Observation.__enter__ Observation.__await__"

EXEMPTIONS = [
    Exempt("exit", "The group has no members.", [call.label for call in CALLS], deployments=["postgresql"]),
    Exempt(
        "outage",
        "The call needs an earlier call, which has started the coordinator.",
        [call.label for call in CALLS if call.after],
    ),
    Exempt("outage", "The call retries without a limit.", ["Election.run"]),
    Exempt("outage", "The call has the fixed timeout of `start`.", ["Coordinator.__enter__ Coordinator.__exit__"]),
    Exempt("outage", _PROBE, _PROBES),
    Exempt("outage", "The call returns infinity instead of starting.", ["ConfigMap.age"], forms=["async"]),
    Exempt(
        "outage",
        "An async subscription opens without a timeout, so it waits for one attempt.",
        [*_WATCHES, _OBSERVE],
        forms=["async"],
    ),
    Exempt(
        "outage",
        "This backend logs the outage during its start, and a read without a timeout does not wait in a known outage.",
        _PLAIN_READS,
        deployments=["postgresql"],
    ),
    Exempt("interrupt", "The first call starts a campaign, which is meant to outlast it.", ["Coordinator.leader_only"]),
    Exempt("default", _PROBE, _PROBES),
    Exempt(
        "default",
        "The result is the answer to the caller's question, so False is not a failure.",
        ["Coordinator.wait", "Coordinator.wait_ready"],
    ),
    Exempt(
        "default",
        "The process does not lead, so the function does not run, and None is the documented result.",
        ["Coordinator.leader_only"],
    ),
    Exempt(
        "default",
        "The work is done, so an unconfirmed release is logged instead of raised, and continues in the background.",
        ["Hold.__exit__"],
    ),
    Exempt(
        "default",
        "The call needs no response, so no timeout runs out.",
        ["ConfigMap.age", "Cluster.leader", "DistributedTransaction.rollback", _OBSERVE],
    ),
    Exempt(
        "default",
        "The process has a copy of the state, from which the call returns immediately.",
        ["Coordinator.status", "Election.leader", "Shards.owners"],
        deployments=["postgresql"],
    ),
    Exempt(
        "default",
        "A stop succeeds without the group, and its session then expires.",
        ["Coordinator.stop", "Coordinator.stop (a yielding on_leader function)"],
    ),
    Exempt("default", "An iteration has no default timeout.", ["Watch.__next__", "Observation.__next__"]),
]


def calls_of(form: str, deployment: str) -> list[Call]:
    """Return the calls that exist in a form of the API, and that the deployment supports."""
    members = api.members(form)
    missing = {name for name, feature in UNSUPPORTED.items() if "postgres" in feature.entry_points}
    return [
        call
        for call in CALLS
        if call.names[0] in members and not (deployment == "postgresql" and call.needs in missing)
    ]


def rows(event: str, form: str, deployment: str) -> list[Call]:
    """Return the calls that must follow the rule of `event`."""
    exempt = {
        label
        for cells in EXEMPTIONS
        if cells.event == event and form in cells.forms and deployment in cells.deployments
        for label in cells.labels
    }
    return [call for call in calls_of(form, deployment) if call.label not in exempt]
