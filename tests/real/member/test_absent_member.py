"""A group has every feature although one of its listed members has never started."""

from contextlib import ExitStack
from pathlib import Path

import coord
from coord._features.calls.caller import caller_of
from coord._features.calls.revocation import revoke
from support.node_group import STEADY
from support.ports import free_addresses
from support.waiting import MAX_WAIT, until


def test_two_of_three_members_have_registers_and_revocations(tmp_path: Path) -> None:
    peers = dict(zip("abc", free_addresses(), strict=False))
    with ExitStack() as stack:
        a, b = nodes = [
            coord.Node(
                name, bind=peers[name], peers=peers, data_dir=tmp_path / name, expect=2, options=STEADY, registry=None
            )
            for name in "ab"
        ]
        for node in nodes:
            stack.callback(node.stop)
            node.start()
        hold = a.lock("job").acquire(timeout=MAX_WAIT)
        assert revoke(caller_of(b), "job", caller_of(a).running_loop().engine.numbering.session, hold.token, MAX_WAIT)
        until(lambda: not hold.held(), "the holder learns of the revocation")
        a.register("owner").set("a", timeout=MAX_WAIT)
        assert b.register("owner").get(timeout=MAX_WAIT) == "a"
