"""Checks and backups that the tests of recoveries and restores share."""

from dataclasses import replace
from pathlib import Path
from typing import Any

from coord._backends.control.client import control_address
from coord._backends.control.protocol import send_frame
from coord._backends.control.state_export import BackupMetadata
from coord._consensus.machine import commands
from coord._consensus.machine.state_machine import Machine
from coord._consensus.raft.membership import membership_of
from coord.cli.recovery.snapshot import write_file
from real.cli.holding import HoldClient
from support.command_line import (
    output,
    run,
)
from support.waiting import until


def token_of(lock: str, *at: str) -> int:
    """Take and release a lock, as `coord lock run` does."""
    with HoldClient(control_address(None, at[1]), name=lock) as hold_client:
        _, (_, token, _) = hold_client.expect("held")
        send_frame(hold_client.socket, ["release"])
        hold_client.expect("done")
    return int(token)


def wait_for_leader(*at: str) -> str:
    until(lambda: run("leader", *at).returncode == 0, "a leader")
    return output("leader", *at).strip()


PEERS = {"a": "ipc:///tmp/a", "b": "ipc:///tmp/b", "c": "ipc:///tmp/c"}


class Old:
    """A state machine with two sessions. A holds `job`, and wrote an ephemeral and a permanent key. B waits."""

    A, B = 11, 7

    def __init__(self, *, delay: int = 5) -> None:
        self.machine = Machine()
        self._index = 0
        self.do(commands.set_epoch(40))
        self.do(commands.open_session(self.A, "a", 1, 1000))
        self.do(commands.open_session(self.B, "b", 1, 1000))
        self.do(commands.put(self.A, 1, 0, "mine", b"\xc0", ephemeral=True))
        self.do(commands.put(self.A, 2, 0, "ours", b"\xc3"))
        for session in (self.A, self.B):
            self.do(commands.acquire(session, 3, 0, "job", delay=delay, wait=True))
        self.token = self.machine.locks.copy().holds[0].token

    def do(self, command: bytes) -> Any:
        self._index += 1
        return self.machine.apply(self._index, 1, 1000 * self._index, command)


def saved_file(path: Path) -> BackupMetadata:
    old = Old()
    cut = old.machine.capture()
    membership = replace(membership_of(PEERS), protocol=1)
    blank = BackupMetadata("g", "0" * 32, "a", cut.index, 1, cut.time, membership, 2, 0, b"", cut.state_hash)
    return write_file(str(path), blank, cut.chunks())
