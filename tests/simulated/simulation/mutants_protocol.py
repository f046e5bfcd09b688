"""Mutants of the entry with which a new leader raises an older stored protocol version."""

from coord._consensus.raft import leader
from coord._member.applier import Applier
from simulated.simulation.knobs import Knobs
from simulated.simulation.mutation import mutant
from simulated.simulation.scenarios_protocol import (
    a_command_that_is_resent_across_the_raise_gets_its_last_reply,
    a_new_leader_keeps_a_version_that_is_high_enough,
    a_snapshot_skips_a_rejection_as_too_new,
    the_raise_keeps_an_uncommitted_joint_membership,
)

_ORIGIN = "raising the protocol version"
_IS_OLD = "core.membership.protocol < FIRST_PROTOCOL"


def older_leaders(knobs: Knobs) -> None:
    knobs.older_leaders, knobs.transfer_every = 0.3, 1.0


PROTOCOL = [
    mutant(
        "a new leader keeps an old protocol version", _ORIGIN, (leader, "lead", _IS_OLD, "False"), profile=older_leaders
    ),
    mutant(
        "a new leader lowers a newer protocol version",
        _ORIGIN,
        (leader, "lead", _IS_OLD, "core.membership.protocol != FIRST_PROTOCOL"),
        scenario=a_new_leader_keeps_a_version_that_is_high_enough,
    ),
    mutant(
        "the raise of the protocol version undoes an uncommitted change",
        _ORIGIN,
        (leader, "lead", "replace(core.membership,", "replace(core.history.at(core.commit)[1],"),
        scenario=the_raise_keeps_an_uncommitted_joint_membership,
    ),
    mutant(
        "a command is reported as too new, and happens after the raise",
        _ORIGIN,
        (Applier, "_apply", "term < self._core.term", "False"),
        scenario=a_command_that_is_resent_across_the_raise_gets_its_last_reply,
    ),
    mutant(
        "a rejection as too new is lost in a snapshot",
        _ORIGIN,
        (Applier, "on_install", "protocol < FIRST_PROTOCOL", "False"),
        scenario=a_snapshot_skips_a_rejection_as_too_new,
    ),
]
