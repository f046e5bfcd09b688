"""Builds state machines from commands, and corrupts their snapshots."""

from coord._consensus.machine import commands
from coord._consensus.machine.state_machine import Machine

ID = "00000000000000ab-2-1"
HOLD = commands.compare_hold("job", 7, 1, (1 << 39) + 3)

STRANGE = [None, -1, True, 1.5, "", "x", b"x", (), ((),), ("x",), (("x", 0, False),), 1 << 63]


def apply(machine, payload):
    return (machine.apply(machine.applied_index + 1, 1, 0, payload) or [None])[-1]


def machine_after(*payloads, version=2):
    machine = Machine()
    machine.protocol = version
    for payload in (
        commands.set_epoch(1),
        commands.open_session(7, "a", 1, 1),
        commands.acquire(7, 1, 0, "job"),
        *payloads,
    ):
        apply(machine, payload)
    return machine


def spoiled(row):
    for place, field in enumerate(row):
        for other in [*STRANGE, *(spoiled(field) if type(field) is tuple else ())]:
            yield (*row[:place], other, *row[place + 1 :])
