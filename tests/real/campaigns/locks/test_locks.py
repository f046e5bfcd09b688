"""Locks on real processes under real faults. `-m slow` runs a short campaign, or all with COORD_FAULTS=all.

`python tests locks` runs them all and checks the exact time bounds. These tests add a margin for a busy machine.
"""

import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from coord._platform.clock import clock
from real.campaigns.locks.campaign import UNGUARDED, Campaign, campaigns, run
from real.campaigns.locks.measurements import ALL, group

FULL = os.environ.get("COORD_FAULTS") == "all"
#: Seconds added to each time bound, to allow for a busy machine.
NOISE_SECONDS = 30.0
FULL_QUEUE = Path(__file__).parent / "programs/full_queue.py"


@pytest.mark.slow
@pytest.mark.parametrize("campaign", campaigns(FULL), ids=lambda campaign: campaign.name)
def test_campaign(campaign: Campaign, tmp_path: Path) -> None:
    row = run(campaign, tmp_path)
    # Every holder that is killed, paused or partitioned must lose its hold.
    of_holders = sum(count for kind, count in row.kinds.items() if "holder" in kind)
    assert row.hit == of_holders, f"only {row.hit} of {of_holders} faults on holders ended a hold"
    longest = max(wait.seconds for wait in row.waits)
    assert longest <= campaign.bound + NOISE_SECONDS, f"a contender waited {longest:.1f} s for a free lock"
    if any("stop holder" in kind or "cut holder" in kind for kind in row.kinds):
        assert row.checked["refusals"], "the guard rejected no stale write"
    if any("stop holder" in kind for kind in row.kinds):
        assert row.checked["stopped"], "no holder was paused during its work"


@pytest.mark.slow
def test_a_stale_write_to_an_unguarded_file_is_detected(tmp_path: Path) -> None:
    """A paused holder writes after it resumes. Without a guard, the checker must report its stale token."""
    with pytest.raises(AssertionError, match=r"write \d+ has token \d+ after \d+"):
        run(UNGUARDED, tmp_path)


@pytest.mark.slow
def test_measurement(tmp_path: Path) -> None:
    """Run all measurements in sequence on one group."""
    with group(tmp_path) as harness:
        for one in ALL:
            results = one.measure(harness, not FULL)
            assert results.lines
            late = [seconds for seconds in results.times if seconds > 1.0 + NOISE_SECONDS]
            assert not late, f"acquire(timeout=1) returned after {late} s"


def test_a_peer_that_dies_while_the_receive_queue_is_full_does_not_abort_the_process() -> None:
    """A connection ends while libzmq's receive queue is full and a heartbeat is due, as after a SIGSTOP.

    A failed assertion in libzmq would abort the whole process.
    """
    with subprocess.Popen(
        [sys.executable, FULL_QUEUE, "own", ""], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
    ) as own:
        assert own.stdin is not None
        assert own.stdout is not None
        address = own.stdout.readline().strip()
        peer = subprocess.Popen([sys.executable, FULL_QUEUE, "peer", address], stdout=subprocess.PIPE, text=True)
        with peer:
            assert peer.stdout is not None
            assert peer.stdout.readline() == "sent\n", "the peer could not send"
            peer.send_signal(signal.SIGKILL)
        began = clock()
        own.stdin.write("\n")
        own.stdin.flush()
        said = own.stdout.readline()
    assert said == "alive\n", f"the process ended with {own.returncode} {clock() - began:.1f} s after its peer"
