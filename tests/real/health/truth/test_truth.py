"""The scripted drill: after each fault, the tools must agree with the outcomes of the workers' real calls.

The tools are `coord status`, the status page, `coord_problem`, the log, `coord doctor`, `ok-to-stop`, `/elected` and
`/readyz`.

If a tool claims that a host can be stopped, the drill kills the first such host and waits for a write. The thresholds
for lasting problems are shortened.

Groups with members need root and iproute2. This command prints every tool's answer for one fault:

    pytest -m "" -s tests/real/health/truth -k "agree and clock-ahead"
"""

import os
import textwrap
import time

import pytest

from real.health.truth.faults import FAULTS
from real.health.truth.judge import FALSE, REPORTED, approvals, judge
from real.health.truth.observations import CALLS, WINDOW, observe, survives_without, truths
from support.checkout import ROOT
from support.slow import slow
from support.waiting import LONG_WAIT, until

pytestmark = [
    pytest.mark.alone,  # a starved machine would add faults of its own
    pytest.mark.skipif(not os.path.exists("/proc/self/ns"), reason="platform: the drill needs Linux"),
]

#: These faults catch a tool that asks only the local member, only reads, or blames members that it has not asked.
IN_CI = "leader-link-cut", "etcd-full", "majority-lost"
#: A verdict that rests on the absence of a report counts only once the tools have had this many seconds to react.
REACTION_SECONDS = 20.0


def has_effect(found, breaks=()):
    """Return whether the calls in `breaks` fail on all hosts, and each other call succeeds on some host."""
    others = set() if "write" in breaks else {*CALLS, "lead"} - set(breaks)
    broken = set.intersection(*(truth.fails for truth in found.values()))
    # `judge` cannot refute a claim about a host whose writes succeed only sometimes.
    is_steady = all("write" in truth.works | truth.fails for truth in found.values())
    return is_steady and broken >= set(breaks) and not broken & others


def recent(group):
    return truths(group, time.monotonic() - WINDOW)


def deploy(group):
    def works():
        found = truths(group, since=0)
        return found["c"].runs_hook and all(truth.fails <= {"lead"} for truth in found.values())

    standbys = group.names.replace("c", "")
    group.create()
    group.mark(standbys, "standby")
    for host in group.names:
        group.boot(host)
    until(works, "a working group", LONG_WAIT, interval=0.2)
    for host in standbys:
        group.path(host, "standby").unlink()
    group.arrange()


def settled_verdict(group, fault, expected):
    """Observe until two rounds in a row give the expected verdict. Return the last verdict, reasons and answers."""
    started = time.monotonic()
    until(lambda: has_effect(recent(group), fault.breaks), "the effect of the fault", interval=0.2)
    time.sleep(0 if expected == REPORTED else REACTION_SECONDS)
    verdicts = []
    while verdicts[-2:] != [expected] * 2 and (len(verdicts) < 2 or time.monotonic() < started + LONG_WAIT):
        time.sleep(min(len(verdicts), 3))
        found, answers = observe(group)
        verdict, reasons = judge(group, fault, found, answers)
        verdicts.append(verdict if has_effect(found, fault.breaks) else "unexpected truth")
        print(f"round at {time.monotonic() - started:.0f} s: {verdicts[-1]}: {'; '.join(reasons)}")
    for host, truth in found.items():
        print(f"host {host}: works {sorted(truth.works)}, fails {sorted(truth.fails)}")
        for tool, answer in answers[host].items():
            print(f"  {tool} [{answer.code}]", textwrap.indent(answer.text, "      ").strip())
    return verdicts[-1] if verdicts[-1] == verdicts[-2] else "unsettled", reasons, answers


def drill(name, expected):
    """Inject a fault into a new group, and return the verdict and its reasons."""
    fault = FAULTS[name]
    with fault.group(ROOT) as group:
        deploy(group)
        fault.inject(group)
        verdict, reasons, answers = settled_verdict(group, fault, expected)
        # The only ground truth for an approval is to stop the host.
        host = next((host for host in sorted(answers) if approvals(answers, host)), None)
        if host and not survives_without(group, host):
            verdict = FALSE
            reasons += [f"{tool} approves an outage: no write without {host}" for tool in approvals(answers, host)]
    print(f"verdict: {name}: {verdict}: {'; '.join(reasons)}")
    return verdict, "\n".join(reasons)


@pytest.mark.parametrize("name", [*IN_CI, *slow(*(name for name in FAULTS if name not in IN_CI))])
def test_tools_agree_with_real_calls(name):
    verdict, reasons = drill(name, FAULTS[name].verdict)
    assert verdict == FAULTS[name].verdict, reasons
