"""A client's report omits coord's own keys, although a member of the previous release lists and counts them."""

import json
import signal
from contextlib import ExitStack

import coord
from support.command_line import Process
from support.node_group import STEADY
from support.ports import free_addresses
from support.releases import PREVIOUS, unpack
from support.waiting import MAX_WAIT, until


def test_own_keys_are_neither_listed_nor_counted(tmp_path_factory):
    release, address = unpack(PREVIOUS, tmp_path_factory.getbasetemp()), next(free_addresses())
    flags = "-d", str(tmp_path_factory.mktemp("d")), "--name", "a", "--bind", address, "--peers", f"a={address}"
    with ExitStack() as stack:
        member = Process("node", *flags, PYTHONPATH=str(release))
        stack.callback(member.end, signal.SIGKILL)
        member.wait_for(" runs: ")
        here = stack.enter_context(coord.connect(address, options=STEADY, timeout=MAX_WAIT))

        def reported():
            report = json.loads(here.health().report())
            return report.get("keys"), report.get("key_count")

        for keys in (
            ["banner", "coord/counter/a", "coord0", "flags/a"],
            [f"coord/counter/{number}" for number in range(210)],
            [f"flags/{number}" for number in range(210)],
            [f"app/{number}" for number in range(210)],
        ):
            for write in [here.config.put_async(key, 1) for key in keys]:
                write.result(MAX_WAIT)
            rows = [{"key": key, "revision": here.config.entry(key).revision} for key in sorted(here.config)[:200]]
            until(lambda rows=rows: reported() == (rows, len(here.config)), f"the report after {keys[0]}", interval=0.1)
