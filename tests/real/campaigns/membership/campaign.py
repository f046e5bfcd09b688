"""Runs and checks a membership campaign, and formats its result as a table row."""

import time
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from real.campaigns.faults.harness import HANGS_SECONDS
from real.campaigns.faults.record import OK, UNKNOWN
from real.campaigns.faults.scenarios import check
from real.campaigns.locks.campaign import CROWDED
from real.campaigns.membership import service
from real.campaigns.membership.harness import CALM, MembershipHarness
from real.campaigns.membership.service import Gap
from real.campaigns.parent import call_all
from support.waiting import MAX_WAIT

#: Timeouts for many processes on few cores. The log is compacted often, so that new members need a snapshot.
OPTIONS: dict[str, Any] = {**CROWDED, "wal_segment_bytes": 256 << 10, "snapshot_entries": 400}
#: The number of remote clients that write, in addition to the threads in the members.
CLIENTS = 3

HEAD = ["campaign", "ok / unknown / refused by a removed member", "checks", "longest gap between writes", "s", "notes"]


@dataclass(slots=True, frozen=True)
class Campaign:
    name: str
    act: Callable[[MembershipHarness], None]
    members: str = "abc"
    options: dict[str, Any] = field(default_factory=lambda: OPTIONS)
    clients: int = CLIENTS
    #: Whether `--quick` and pytest include it.
    quick: bool = False


@dataclass(slots=True)
class Row:
    """The result of one campaign."""

    name: str
    seconds: float
    outcomes: Counter[str]
    checked: dict[str, int]
    gap: Gap
    notes: list[str]

    def cells(self) -> list[str]:
        outcomes = self.outcomes
        return [
            self.name,
            f"{outcomes[OK]} / {outcomes[UNKNOWN]} / {sum(outcomes[error] for error in service.REFUSALS)}",
            str(sum(self.checked.values())),
            str(self.gap),
            f"{self.seconds:.0f}",
            "; ".join(self.notes),
        ]


def run(one: Campaign, directory: Path) -> Row:
    """Run a campaign. Raises AssertionError at the first violation."""
    began = time.monotonic()
    with MembershipHarness(directory, one.members, **one.options) as harness:
        harness.begin(*one.members)
        harness.leads()
        if one.clients:
            harness.worker("w").call("begin_loads", count=one.clients, **CALM)
        harness.progress(one.members)
        one.act(harness)
        harness.leads()
        harness.progress("".join(member.name for member in harness.alive))
        row = finish(one, harness, began)
    return row


def finish(one: Campaign, harness: MembershipHarness, began: float) -> Row:
    """Stop the load, and run all checks on the histories and the final states."""
    call_all(harness.workers.values(), "end_loads", timeout=HANGS_SECONDS)
    recorded, everything = harness.finish()
    everything += [worker.call("everything", timeout=MAX_WAIT) for worker in harness.workers.values()]
    hashes = harness.hashes()
    checked = check(recorded, everything)
    outcomes = Counter(call.outcome for call in recorded.of("put", "cas", "delete", "transaction"))
    failures = service.read_failures(harness.directory.glob("*.errors"))
    elected = [role.at for role in recorded.roles if role.role == "leader"]
    outcomes.update(service.check_failures(failures, harness.actions, harness.gone, elected))
    gap = service.longest_gap((call.returned for call in recorded.acknowledged()), harness.actions)
    notes = [*harness.notes, f"state {next(iter(hashes.values()))} on {', '.join(sorted(hashes))}"]
    return Row(one.name, time.monotonic() - began, outcomes, checked, gap, notes)
