"""One run: start the deployment, inject one fault after the other under load, and check what the workers recorded."""

import random
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path

from coord._platform.clock import clock
from real.campaigns.deployed import checks
from real.campaigns.deployed.deployment import HOSTS, Deployment
from real.campaigns.deployed.injection import FAULTS, Fault
from real.campaigns.faults.record import read_records

#: Each check must have covered at least this many items for each fault. A quiet machine reaches many times that.
CHECKED_PER_FAULT = 10
#: How often a kind of fault is tried before the run gives up on its having an effect.
_ATTEMPTS = 5


@dataclass(slots=True)
class Injected:
    fault: Fault
    #: As `Fault.inject` returned it.
    evidence: int
    #: Seconds from the end of the fault until every worker had made progress.
    recovery: float


@dataclass(slots=True)
class Summary:
    injected: list[Injected]
    #: How many items each check covered.
    checked: dict[str, int]
    #: Calls on the config map, by outcome.
    outcomes: Counter[str]

    def require_coverage(self, faults: Sequence[Fault]) -> None:
        """Raise AssertionError if the run did too little to count as clean."""
        idle = [fault.name for fault in _without_effect(faults, self.injected)]
        assert not idle, f"these faults never had an effect: {idle}. Resets need CONFIG_INET_DIAG_DESTROY."
        least = CHECKED_PER_FAULT * len(self.injected)
        few = {name: count for name, count in self.checked.items() if count < least}
        assert not few, f"too few operations were checked: {few}. Each check needs {least}."

    def __str__(self) -> str:
        lines = [f"{'fault':26}{'injected':>9}{'effective':>10}{'slowest recovery':>18}  evidence"]
        for fault in sorted({one.fault for one in self.injected}):
            own = [one for one in self.injected if one.fault == fault]
            effective, slowest = sum(one.evidence > 0 for one in own), max(one.recovery for one in own)
            evidence = f"{sum(one.evidence for one in own):,} {fault.evidence}"
            lines.append(f"{fault.name:26}{len(own):9}{effective:10}{slowest:16.1f} s  {evidence}")
        outcomes = ", ".join(f"{count:,} {outcome}" for outcome, count in self.outcomes.most_common())
        lines.append(f"{len(self.injected)} faults; {self.outcomes.total():,} calls on the config map: {outcomes}")
        lines += [f"checked {count:9,} {name}" for name, count in self.checked.items()]
        return "\n".join(lines)


def _without_effect(faults: Sequence[Fault], injected: list[Injected]) -> list[Fault]:
    return [fault for fault in faults if not any(one.fault == fault and one.evidence > 0 for one in injected)]


def schedule(faults: Sequence[Fault], injected: list[Injected], until: float, rng: random.Random) -> Iterator[Fault]:
    """Yield shuffled rounds of all faults until the time `until`, then those that have had no effect in `injected`."""
    while clock() < until:
        for fault in rng.sample(faults, len(faults)):
            if clock() < until:
                yield fault
    for _ in range(_ATTEMPTS):
        yield from _without_effect(faults, injected)


def run(
    directory: Path, seed: int, seconds: float, faults: Sequence[Fault] = FAULTS, log: Callable[[str], None] = print
) -> Summary:
    """Inject faults for `seconds`, and longer if a kind of fault has had no effect yet.

    Raises AssertionError if a worker stalls or crashes, a check fails, or the run covered too little. Logs and
    histories stay in `directory`. The seed fixes the random choices, but not the timing.
    """
    rng = random.Random(seed)
    injected: list[Injected] = []
    with Deployment(directory, seed) as deployment:
        for host in HOSTS:
            deployment.start(host)
        deployment.wait_for_progress()
        for fault in schedule(faults, injected, clock() + seconds, rng):
            log(f"{clock():.3f} {fault.name} (leader {deployment.leader()})")
            evidence, healed = fault.inject(deployment, rng), clock()
            deployment.wait_for_progress(promptly=fault.brief)
            injected.append(Injected(fault, evidence, clock() - healed))
        final = deployment.finish()
    recorded = read_records(directory.glob("*.history"))
    checked = checks.check_config(recorded, final) | checks.check_locks(read_records(directory.glob("*.locks")))
    summary = Summary(injected, checked, Counter(call.outcome for call in recorded.calls))
    summary.require_coverage(faults)
    return summary
