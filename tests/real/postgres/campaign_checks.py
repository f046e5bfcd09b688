"""Checks the histories of a deployment's workers. A violation raises AssertionError."""

from collections import defaultdict

from coord.testing import history, linearizability
from real.campaigns.deployed import checks
from real.campaigns.faults.record import Recorded, read_records
from support.checkers import revisions


def check_locks(deployment):
    """Check that tokens rise, and that no lock had two valid holders. Return the number of holds.

    While two primaries accepted writes, this is required only among the workers of each primary.
    """
    calls = read_records(deployment.directory.glob("*.locks")).calls
    if deployment.split is None:
        return checks.check_locks(Recorded(calls))["lock holds"]
    checks.check_locks(Recorded([call for call in calls if call.process in deployment.split[2]]))
    checks.check_locks(Recorded([call for call in calls if not _is_on_old_primary(deployment, call)]))
    return sum(call.op == "acquire" and call.outcome == history.OK for call in calls)


def check_writes(deployment, final):
    """Check the config map, whose last state is `final`. Return the numbers of acknowledged and of lost writes.

    Each key must be linearizable up to its final value, unless it was used while the database could lose commits. Even
    then, revisions must rise.
    """
    operations = history.History.load(*deployment.directory.glob("*.history")).operations
    acknowledged = [one for one in operations if one.kind in history.WRITES and one.outcome == history.OK]
    puts = [one for one in acknowledged if one.kind == history.PUT]
    revisions.check_revisions(one for one in puts if not _is_on_old_primary(deployment, one)).require_ok()

    by_key = defaultdict(list)
    for operation in operations:
        if operation.outcome != history.FAILED:
            by_key[min(operation.keys)].append(operation)
    end = max(one.returned for one in operations if one.returned != history.FOREVER) + 1
    kept = []
    for key, used in by_key.items():
        if not any(one.invoked <= last and first <= one.returned for one in used for first, last in deployment.losses):
            found = history.Found(*final[key]) if key in final else None
            read = history.Operation(
                0, "end", key, history.GET, end, key, returned=end, outcome=history.OK, found=found
            )
            kept += [*used, read]
    linearizability.check_config(kept).require_ok()
    revisions.check_revisions(kept).require_ok()
    return len(acknowledged), sum(min(one.keys) not in final for one in puts)


def _is_on_old_primary(deployment, call):
    if deployment.split is None:
        return False
    first, last, workers = deployment.split
    return call.process in workers and first <= call.invoked <= last
