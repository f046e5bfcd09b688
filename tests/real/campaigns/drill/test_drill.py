"""Each fault of the drill fails the check, and can be repaired with the operator's command alone."""

import subprocess
import sys
from pathlib import Path

import pytest

from real.campaigns.drill.injections import ONE_HOST_FAULTS, ROUNDS, choose
from support.checkout import TESTS
from support.namespaces import why_no_namespaces
from support.waiting import until

SHELL_REPAIRS = {
    "full_disk": "rm disk/upload.tmp",
    "hung_holder": "kill $(cat export.pid)",
    "blocked_port": "ip rule del pref 10; ip rule del pref 11",
    "paused_process": "kill -CONT $(cat orders.pid)",
}


def repair(drill, fault, host):
    peer = "web-2" if host == "web-1" else "web-1"
    if fault in SHELL_REPAIRS:
        drill("run", host, SHELL_REPAIRS[fault])
        return
    drill("stop", host)
    if fault == "damaged_only_log":
        assert "is damaged" in drill("run", host, "! coord status -d disk/orders 2>&1")
        drill("run", host, "mv disk/orders disk/orders.old; coord snapshot restore backups/orders.coord -d disk/orders")
    elif fault in ("wrong_secret", "lost_peers"):
        settings = drill("run", peer, f"sed '/^COORD_NAME/s/{peer}/{host}/' orders.env")
        drill("run", host, "cat >orders.env", stdin=settings)
    else:
        drill("run", peer, f"coord member replace {host} tcp://10.77.{host[-1]}.2:7400 -d disk/orders")
        drill("run", host, "rm -rf disk/orders; echo COORD_JOIN=1 >>orders.env")
    drill("start", host)


@pytest.mark.slow
@pytest.mark.posix
@pytest.mark.parametrize("number", ROUNDS)
def test_the_check_fails_until_the_fault_is_repaired(number):
    if reason := why_no_namespaces():
        pytest.skip(reason)
    fault, index = choose(number, seed=0)
    host = f"web-{index + 1}"
    command = Path(subprocess.check_output([sys.executable, TESTS, "drill", str(number)], text=True).strip())

    def drill(*words, stdin=""):
        must_succeed = words != ("check",)
        return subprocess.run(
            [command, *words], input=stdin, stdout=subprocess.PIPE, text=True, check=must_succeed
        ).stdout

    try:
        assert drill("check") == "no\n"
        repair(drill, fault.__name__, host)
        until(lambda: drill("check") == "yes\n", "the repair")
    finally:
        names = [host] if fault in ONE_HOST_FAULTS else ["web-1", "web-2", "web-3"]
        for name in names:  # any of them can fail the check
            print(name, drill("run", name, "date +%s; tail -n 20 orders.log state.json | cut -c -1000"))
        revealed = drill("reveal")
    assert revealed == f"{host}: {fault.__doc__}\n"
    until(lambda: not command.parent.exists(), "the cleanup")
