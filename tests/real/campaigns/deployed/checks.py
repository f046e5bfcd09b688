"""The safety checks of a recorded run. Each raises AssertionError at a violation and returns how much it checked."""

from collections.abc import Iterable
from typing import Any

from coord.testing import history, linearizability
from real.campaigns.faults import checker, second_opinion
from real.campaigns.faults.record import OK, Call, Recorded


def check_config(recorded: Recorded, final: Iterable[dict[str, list[Any]]]) -> dict[str, int]:
    """Check writes, reads and watches. `final` is the config map as each worker read it after the last write."""
    log = checker.build_log(recorded)
    own = checker.check_all(recorded)
    shared = second_opinion.check_shared(recorded)
    return {
        "writes": own["writes"],
        "linearizable reads": own["reads"],
        "default reads among them": checker.count_default_reads(recorded),
        "local reads": own["local reads"],
        "reads with a bounded age": checker.check_ages(recorded, log),
        "watch events": own["watched"],
        # 0 if the search reached its limit of steps, which fails the run.
        "operations in the linearizability search": shared["searched"],
        "keys at the end": checker.check_end(recorded, final),
    }


def check_locks(recorded: Recorded) -> dict[str, int]:
    """Check that tokens rise, and that no client got a lock while `held()` was true for its previous holder.

    The holds that share the token of a cached lock count as one, so no other process may have come between them.
    """
    holds: dict[tuple[str, str, int], list[Call]] = {}
    for call in recorded.calls:
        if call.outcome == OK:
            token = call.answer["token"] if call.op == "acquire" else call.asked["token"]
            holds.setdefault((call.process, call.asked["key"], token), []).append(call)
    operations = [one for (_, _, token), calls in holds.items() for one in _operations(token, calls)]
    linearizability.check_locks(operations).require_ok()
    acquires = sum(call.op == "acquire" for calls in holds.values() for call in calls)
    return {"lock holds": len(holds), "holds from a cache": acquires - len(holds)}


def _operations(token: int, calls: list[Call]) -> list[history.Operation]:
    """Turn the successful calls of one hold into its acquire and its end.

    The hold cannot have ended before the start of its last successful call. Without a confirmed release, it may have
    ended at any time after that.
    """
    first, last = calls[0], calls[-1]

    def operation(kind: str, invoked: float, **end: Any) -> history.Operation:
        return history.Operation(0, first.process, first.client, kind, invoked, first.asked["key"], token=token, **end)

    acquire = operation(history.ACQUIRE, first.invoked, returned=first.returned, outcome=history.OK)
    if last.op == "release":
        return [acquire, operation(history.RELEASE, last.invoked, returned=last.returned, outcome=history.OK)]
    return [acquire, operation(history.EXPIRE, last.invoked)]
