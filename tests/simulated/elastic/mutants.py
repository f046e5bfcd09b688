"""Mutants of the rules that prevent a second group, a shrinking quorum or a falling token."""

from collections.abc import Iterable
from typing import NamedTuple

from coord._consensus.machine import gate_commands
from coord._consensus.raft import bootstrap
from coord._member import epoch
from coord._member.bootstrap import Bootstrap
from coord._member.elastic import roles
from coord._member.elastic.discovery import ElasticDiscovery
from coord._member.elastic.dns_bootstrap import DnsBootstrap
from coord._member.elastic.recovery import Recovery
from coord._member.elastic.role_driver import RoleDriver
from coord._member.elastic.spares import Spares
from coord._member.leader_tasks import LeaderTasks
from coord._member.seed_list import DnsSeedList
from simulated.elastic.checkers import Violation
from simulated.elastic.scenarios import SCENARIOS, Run
from simulated.elastic.simulation import EPOCH_START, Stuck
from support.rewrite import Edit, rewritten

_TWO_GROUPS, _SHRINKING, _FALLING = "two groups", "shrinking quorum", "falling token"


class Mutant(NamedTuple):
    scenario: str
    #: The start of the violation that must be reported. Other failures do not count.
    violation: str | tuple[str, ...]
    edit: Edit


MUTANTS = {
    "a silent address does not prevent a bootstrap": Mutant(
        "partitioned", _TWO_GROUPS, Edit(DnsBootstrap, "_obstacle", " or self._not_empty()", "")
    ),
    "a bootstrap does not wait for a stable answer": Mutant(
        "brief_omission", _TWO_GROUPS, Edit(DnsBootstrap, "_obstacle", "seed_list.unchanged_for() < settle", "False")
    ),
    "a failed lookup does not prevent a bootstrap": Mutant(
        "brief_omission", _TWO_GROUPS, Edit(DnsSeedList, "problem", "if answer.error:", "if False:")
    ),
    "fewer than expect hosts bootstrap": Mutant(
        "too_few", _TWO_GROUPS, Edit(DnsBootstrap, "_obstacle", "len(processes) < expect", "False")
    ),
    "join=True does not prevent a bootstrap": Mutant(
        "too_few", _TWO_GROUPS, Edit(Bootstrap, "is_possible", "self._seeds.expect > 0 and ", "")
    ),
    "a spare helps to bootstrap": Mutant(
        "stranded_spares",
        _TWO_GROUPS,
        Edit(ElasticDiscovery, "_on_group_found", "self._bootstrap.group_exists = True", "pass"),
    ),
    "a spare forgets the group when it restarts": Mutant(
        "stranded_spares",
        _TWO_GROUPS,
        Edit(ElasticDiscovery, "_on_group_found", "self._seeds.record_seen_group()", "pass"),
    ),
    "a majority of the answer is a quorum": Mutant(
        "one_shared_address",
        _TWO_GROUPS,
        Edit(DnsBootstrap, "_quorum", "return len(seeds)", "return majority(len(seeds))"),
    ),
    "a proposer ignores an accepted membership": Mutant(
        "one_shared_address",
        _TWO_GROUPS,
        Edit(bootstrap, "propose", "newest.initial_members or initial_members", "initial_members"),
    ),
    "an accepted membership is abandoned without a wait": Mutant(
        "interrupted_bootstrap", _TWO_GROUPS, Edit(DnsBootstrap, "_propose", "since + _ABANDON", "since + 0")
    ),
    "the bootstrap record is not durable": Mutant(
        "interrupted_bootstrap", _TWO_GROUPS, Edit(Bootstrap, "_save", "self._seeds.keep_record(record)", "pass")
    ),
    "a silent voter is removed without a successor": Mutant(
        "no_successor",
        _SHRINKING,
        Edit(roles, "_retire_replaced", "len(voters) > min(target, voter.voters_then)", "True"),
    ),
    "a silent voter is removed like a learner": Mutant(
        "no_successor", _SHRINKING, Edit(roles, "_remove_silent_learner", "in learners:", "in learners + voters:")
    ),
    "a silent voter counts as leaving": Mutant(
        "no_successor",
        _SHRINKING,
        Edit(roles, "_shrink", "if voter.leaving >= (", "if voter.is_silent or voter.leaving >= ("),
    ),
    "a needed voter is demoted": Mutant(
        "no_successor", _SHRINKING, Edit(roles, "_demote_surplus", "<= target", "< target")
    ),
    "a missing voter is demoted without a successor": Mutant(
        "no_successor", _SHRINKING, Edit(roles, "_retire_replaced", "missing and len(voters) > target", "missing")
    ),
    "a promotion waits for DNS": Mutant(
        "stale_dns_rollout",
        "too few voters",
        Edit(roles, "_promote", "if learner.is_fit", "if learner.is_fit * learner.listed"),
    ),
    "a vote moves only when the voter is presumed dead": Mutant(
        "no_grace_rollout", "slow replacement", Edit(RoleDriver, "_is_missing", "VOTE_MOVES_AFTER *", "2 *")
    ),
    "a vote moves after one late response": Mutant(
        "brief_pauses",
        "churn",
        Edit(RoleDriver, "_member", "self._is_missing(name, progress)", "core.now > progress.contact + 0.6"),
    ),
    "one member too many is admitted": Mutant(
        "scaling", "too many members", Edit(Spares, "has_room_for", "< self._members_max", "<= self._members_max")
    ),
    "the gate does not close": Mutant(
        "recreate", (_FALLING, "two holders"), Edit(gate_commands, "_close", "min(now + wait, TIME_MAX)", "0")
    ),
    "the wait ends before the clock reaches the first token": Mutant(
        "recovery_then_recreation", _FALLING, Edit(epoch, "gate_command", "ahead + CLOCK_SKEW", "CLOCK_SKEW")
    ),
    "the wait has no margin for clock skew": Mutant(
        "recovery_then_recreation", _FALLING, Edit(epoch, "gate_command", " + CLOCK_SKEW", "")
    ),
    "tokens count whole minutes": Mutant(
        "slow_successor", _FALLING, Edit(gate_commands, "apply", "token - index", "token >> EPOCH_SHIFT << EPOCH_SHIFT")
    ),
    "a recovery does not wait for its clock to reach the known tokens": Mutant(
        "recovery_then_recreation", _FALLING, Edit(epoch, "_first_token", "used + _TOKEN_GAP", "0")
    ),
    "the wait is shorter than session_ttl": Mutant(
        "recreate", "two holders", Edit(epoch, "gate_command", "CLOCK_SKEW, session_ttl)", "CLOCK_SKEW, 0)")
    ),
    "a session may have a longer TTL than the members": Mutant(
        "long_session", "two holders", Edit(LeaderTasks, "_settle_gate", "machine.locks.gate.ttl_max != ttl", "False")
    ),
    "a restarted voter campaigns without a check": Mutant(
        "cold_boot", "revived group", Edit(Recovery, "__init__", "suspend_campaigns(True)", "suspend_campaigns(False)")
    ),
    "the epoch comes from the start of the process": Mutant(
        "late_bootstrap",
        _FALLING,
        Edit(
            LeaderTasks,
            "_settle_gate",
            "gate_command(machine, unix_time,",
            f"gate_command(machine, {EPOCH_START} + 60 * self._epoch,",
        ),
    ),
}


def first_catch(mutant: Mutant, seeds: Iterable[int]) -> int | None:
    """Return the first of `seeds` in which the checkers report the mutant's violation, or None."""
    with rewritten([mutant.edit]):
        for seed in seeds:
            try:
                SCENARIOS[mutant.scenario](Run(seed))
            except (Violation, Stuck) as failure:
                if str(failure).startswith(mutant.violation):
                    return seed
    return None
