"""Formats the replies that `coord status` prints: the problems, the members and the elections."""

import math
from collections.abc import Mapping, Sequence
from typing import Any

from coord._consensus.wire.peer_messages import HEALTHY
from coord._platform.clock import timestamp
from coord._records.command_holder import owner_text
from coord._reporting.problem_fields import problems_in, status_fields, unchecked_line
from coord._reporting.problem_kinds import NOTICE
from coord._reporting.work_problems import duration_text
from coord.cli.output import BOLD, GREEN, RED, YELLOW, printable, style, table

_HEADER = ("NAME", "ROLE", "TERM", "ALIVE", "MATCH", "LAG", "APPLIED", "HASH", "ADDRESS", "HEALTH")
_NUMBERS = frozenset(("TERM", "MATCH", "LAG", "APPLIED"))
#: Shown for values that the queried node cannot know.
UNKNOWN = "-"
_ELECTION_HEADER = "ELECTION", "LEADER", "CANDIDATES", "LAST FAILURE"
_CANDIDATES_MAX = 3


type Reply = dict[str, Any]


def rank(reply: Reply) -> tuple[int, bool]:
    # The node with the highest term knows the newest leader, and the leader knows most about the other members.
    return reply["term"], reply["role"] == "leader"


def member_lines(replies: Sequence[Reply]) -> list[str]:
    waiting = [printable(f"{reply['name']}: {reply['waiting']}") for reply in replies if reply.get("waiting")]
    if all(reply.get("spare") for reply in replies):
        return [*problem_lines(replies[0]), *waiting, *unchecked_lines(replies[0])]
    best = max(replies, key=rank)
    own = {reply["name"]: reply for reply in replies}
    rows = [_row(member, best, own.get(member["name"])) for member in best["members"]]
    return [
        *problem_lines(best),
        _headline(best),
        *table(_HEADER, rows, _NUMBERS, _colour_of),
        *waiting,
        *election_lines(best),
        *unchecked_lines(best),
    ]


def _headline(reply: Reply) -> str:
    quorum = "quorum yes" if reply["quorum_ok"] else style("quorum NO", f"{BOLD};{RED}")
    leader = reply["leader"] or "none"
    # Scripts take the words of this line by their position.
    start = f"group {printable(reply['group'])}  leader {leader}  {quorum}  commit {reply['commit_index']}"
    if reply["leader"] is None:
        return f"{start}  (this machine's view)"
    tolerance = reply.get("failure_tolerance")
    return f"{start}  failures tolerated {'unknown' if tolerance is None else max(0, tolerance)}"


def _colour_of(row: Sequence[str]) -> str:
    _, role, _, alive, *_, health = row
    if alive == "NO" or health not in (HEALTHY, "unknown"):
        return RED
    return {"leader": f"{BOLD};{GREEN}", "candidate": YELLOW}.get(role, "")


def _row(member: dict[str, Any], seen_by: Reply, own: Reply | None) -> list[str]:
    """Return the table row for one member.

    The row combines the queried node's view (`seen_by`) with the member's own reply, if there is one.
    """
    name = member["name"]
    leads = seen_by["role"] == "leader"
    role = UNKNOWN
    if own is not None:
        role = own["role"]
    elif name == seen_by["leader"]:
        role = "leader"
    elif seen_by["leader"] is not None:
        role = "follower" if member["voter"] else "learner"
    condition = seen_by.get("conditions", {}).get(name)
    knows_liveness = condition or leads or own is not None or name == seen_by["leader"]
    alive = "yes" if member["alive"] or own is not None else "NO"
    return [
        name,
        role,
        UNKNOWN if own is None else str(own["term"]),
        alive if knows_liveness else UNKNOWN,
        str(member["match_index"]) if leads else UNKNOWN,
        str(member["lag"]) if leads else UNKNOWN,
        UNKNOWN if own is None else str(own["applied_index"]),
        UNKNOWN if own is None else own["state_hash"],
        member["address"] or UNKNOWN,
        condition or "unknown",
    ]


def for_json(reply: Reply) -> Reply:
    """Prepare a status for JSON output. Values that are infinite or unknown to the node become null."""
    rows = []
    for member in reply["members"]:
        hidden: tuple[str, ...] = ()
        if reply["role"] != "leader":
            hidden = ("match_index", "lag")
            if member["name"] not in (reply["name"], reply["leader"]):
                hidden += (
                    ("last_contact",) if member["name"] in reply.get("conditions", ()) else ("alive", "last_contact")
                )
        rows.append(
            {
                key: None if key in hidden or (isinstance(value, float) and math.isinf(value)) else value
                for key, value in member.items()
            }
        )
    shown = {key: value for key, value in reply.items() if key != "operations"}
    return {**shown, "members": rows}


def etcd_lines(replies: Sequence[Reply]) -> list[str]:
    (reply,) = replies
    headline = printable(f"group {reply['group']}  in etcd  revision {reply['applied_index']}")
    return [*problem_lines(reply), headline, *election_lines(reply), *unchecked_lines(reply)]


def etcd_json(reply: Reply) -> Reply:
    return {"group": reply["group"], "backend": "etcd", "revision": reply["applied_index"], **status_fields(reply)}


def problem_lines(status: Mapping[str, Any]) -> list[str]:
    """Return one line for each problem in `status`, followed by an empty line. Return no lines if there is none."""
    problems = problems_in(status)
    lines = [style(printable(str(one)), YELLOW if one.severity == NOTICE else RED) for one in problems]
    if (unlisted := status.get("problem_count", 0) - len(problems)) > 0:
        lines.append(f"and {unlisted} more; `coord job ls` lists every job")
    return [*lines, ""] if lines else []


def unchecked_lines(status: Mapping[str, Any]) -> list[str]:
    """Return an empty line and the parts that were not checked. They come last, as scripts may read the first line."""
    return ["", printable(line)] if (line := unchecked_line(status)) else []


def election_lines(status: Mapping[str, Any]) -> list[str]:
    """Return an empty line and the table. Return no lines if there is no election, or if none could be read."""
    failures = {one["election"]: one for one in status.get("failures", ())}
    rows = [_election_row(election, failures.get(election["name"])) for election in status.get("elections", ())]
    if not rows:
        return []
    lines = ["", *table(_ELECTION_HEADER, rows)]
    if unlisted := status["election_count"] - len(rows):
        lines.append(f"and {unlisted} more")
    is_delayed = any(election["queue"] and not election["holders"] for election in status["elections"])
    if is_delayed and not any(problem.kind in ("delayed", "moved") for problem in problems_in(status)):
        lines += [
            "",
            "After a leader is lost, the candidates wait for its lock-delay. `coord lock ls` shows the time left.",
        ]
    return lines


def _election_row(election: Mapping[str, Any], failure: Mapping[str, Any] | None) -> list[str]:
    leader = ", ".join(map(owner_text, election["holders"]))
    retrying = [f"{one['owner']} (retry delay)" for one in failure["retrying"]] if failure else []
    candidates = ([owner_text(waiter) for waiter in election["queue"]] + retrying)[:_CANDIDATES_MAX]
    if unlisted := election["queue_count"] + len(retrying) - len(candidates):
        candidates.append(f"and {unlisted} more")
    last = "-"
    if failure is not None:
        last = f"{duration_text(max(0.0, timestamp() - failure['at']))} ago in {failure['by']}: {failure['error']}"
    return [election["name"], leader or "none", ", ".join(candidates) or "-", last]
