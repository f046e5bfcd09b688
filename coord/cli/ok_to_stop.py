"""`coord member ok-to-stop`: checks that the group can commit without one of its members."""

from __future__ import annotations

import argparse
import time

from coord._backends.control.client import ControlClient
from coord._backends.control.errors import USAGE, CommandError
from coord._member.assessments import failure_tolerance
from coord._platform.clock import clock
from coord._reporting.group_facts import GroupFacts
from coord._reporting.member_problems import describe_faults, member_problems
from coord.cli.output import printable, report
from coord.cli.selection import selected

_POLL_SECONDS = 0.1
_RETRY_SECONDS = 0.5
#: A member that has just started gets this many seconds to receive the leader's assessment.
_ASSESSMENT_SECONDS = 1.0


class _NeverSafe(CommandError):
    """Waiting cannot change the result."""


def ok_to_stop(args: argparse.Namespace) -> int:
    group = selected(args)
    if group.store:
        raise CommandError(
            f"A group in {group.store} has no members, so stopping a host cannot cost it a quorum.", USAGE
        )
    deadline = clock() + args.wait
    while True:
        try:
            # Each attempt reconnects, because the member on this host may be restarting.
            with group.connect() as client:
                tolerance = _await_fresh_answers(client, args.name, args.timeout)
        except CommandError as error:
            if isinstance(error, _NeverSafe) or error.code == USAGE or clock() + _RETRY_SECONDS > deadline:
                raise
            time.sleep(_RETRY_SECONDS)
        else:
            line = printable(f"{args.name} can be stopped. The group can commit without it.")
            return report(args, {"name": args.name, "failure_tolerance": tolerance}, [line])


def _await_fresh_answers(client: ControlClient, name: str, timeout: float) -> int:
    """Return the failure tolerance without `name`, counting only answers to new messages. Raises CommandError."""
    is_supported = "health" in client.call("status").get("operations", ())
    started_at = clock()
    while True:
        elapsed = clock() - started_at
        facts: GroupFacts | None = client.call("health", timeout) if is_supported else None
        if facts is None:
            raise CommandError("Cannot check the group, because this member runs coord 0.5.0 or earlier.")
        if facts["assessment"] is not None or elapsed > _ASSESSMENT_SECONDS:
            fresh = {other for other, age in _healthy_others(facts, name).items() if age <= elapsed}
            if (tolerance := failure_tolerance(facts["quorums"], fresh)) >= 0:
                return tolerance
        if elapsed > timeout:
            raise CommandError(f"Do not stop {name}. Too few other voters have answered within {timeout:g} s.")
        time.sleep(_POLL_SECONDS)


def _healthy_others(facts: GroupFacts, name: str) -> dict[str, float]:
    """Return the age of each other healthy member's last answer. Raises CommandError if they are not a quorum."""
    assessment = facts["assessment"]
    if assessment is None:
        raise CommandError(f"Do not stop {name}. " + " ".join(one.advice for one in member_problems("", facts)))
    members = assessment["conditions"]
    if name not in members:
        raise CommandError(f"{name!r} is not a member of the group. The members are {', '.join(members)}.", USAGE)
    others = {other: age for other, age in assessment["answered"].items() if other != name}
    if failure_tolerance(facts["quorums"], others) >= 0:
        return others
    refusal = f"Do not stop {name}, because the group cannot commit without it."
    if len(members) < 3 and not facts["is_elastic"]:
        raise _NeverSafe(f"{refusal} A group needs three voters to tolerate a failure.")
    raise CommandError(f"{refusal} {describe_faults(assessment) or 'It has too few voters.'}")
