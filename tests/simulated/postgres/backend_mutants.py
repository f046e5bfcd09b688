"""Mutants that each remove one rule of the backend, to show that the checkers can fail."""

from __future__ import annotations

from typing import NamedTuple

from coord._backends.postgres.composer import Composer
from coord._backends.postgres.engine import PostgresEngine
from coord._backends.postgres.follower import Follower
from coord._backends.postgres.row_clock import RowClock
from coord._backends.postgres.state import LogState
from postgres.memory_database import Database
from simulation.rewrite import Edit


class Mutant(NamedTuple):
    #: A key of `SCENARIOS`, or "" for the random runs.
    scenario: str
    #: The rule that must be violated. Other failures do not count.
    violation: str
    edit: Edit


MUTANTS = {
    "a failover leaves the log intact": Mutant(
        "failover_loses_a_grant",
        "two holders",
        Edit(Database, "fail_over", "self._rewind(lost), False", "self._rewind(lost), True"),
    ),
    "a new epoch has no gate": Mutant(
        "failover_loses_a_grant",
        "two holders",
        Edit(
            LogState,
            "_begin_epoch",
            "self._leases_end = ",
            "machine.locks.gate = machine.locks.gate._replace(opens_at=0); _ = ",
        ),
    ),
    "an older state is adopted": Mutant(
        "failover_loses_writes_that_a_frozen_process_saw",
        "older state",
        Edit(Follower, "_may_replace", "return is_later_epoch and", "return True or"),
    ),
    "a renewal is confirmed without its row": Mutant(
        "renewals_cannot_reach_the_log",
        "two holders",
        Edit(
            PostgresEngine,
            "_on_response",
            "self.freshness.confirm(pending.sent_at)",
            "self.freshness.confirm(pending.sent_at); pending.renewal and self.own.answered(*pending.renewal, True)",
        ),
    ),
    "an expiry ignores later renewals": Mutant(
        "expiry_is_overtaken_by_a_renewal",
        "two holders",
        Edit(LogState, "_record_silence", "renewal.position != position", "False"),
    ),
    "a session expires before its lease": Mutant(
        "partitioned_holder",
        "two holders",
        Edit(LogState, "silence_needed", "[session].ttl", "[session].ttl * 9 // 10"),
    ),
    "the server's clock is not verified": Mutant(
        "server_clock_steps_forward",
        "two holders",
        Edit(RowClock, "expected", "return wall, latest,", "return 0, 1 << 62, (1 << 62) +"),
    ),
    "the cluster time may outrun the writer's clock": Mutant(
        "server_clock_steps_after_a_slow_request",
        "two holders",
        Edit(LogState, "_advance_time", "min(machine.time + elapsed, body.expected[2])", "machine.time + elapsed"),
    ),
    "an unmeasured gap ends lock TTLs": Mutant(
        "all_clocks_step_before_a_process_starts",
        "two holders",
        Edit(LogState, "_advance_time", "locks.ttls.postpone(gap)", "pass"),
    ),
    "time stops without processes": Mutant(
        "script_finds_a_dead_holder",
        "stuck",
        Edit(LogState, "_advance_time", "machine.clock.advance(machine.time + gap)", "pass"),
    ),
    "a stopping process forgets its count": Mutant(
        "brief_scripts_time_a_dead_holder_together",
        "stuck",
        Edit(PostgresEngine, "close_session", "if not self.own.leaving", "if False"),
    ),
    "a read does not wait for the log": Mutant(
        "",
        "lost write",
        Edit(
            PostgresEngine,
            "iterate",
            "self._composer.reads += reads",
            "self._answers += [(it.done, None) for it in reads]",
        ),
    ),
    "a resent write gets a new number": Mutant(
        "",
        "duplicated write",
        Edit(
            PostgresEngine,
            "_resend",
            "self.restart_outbox()",
            "self.restart_outbox(); [self.submit(it.maker, it.arguments, id) for it in self.numbering.unanswered() "
            "if it.kind == commands.PUT]",
        ),
    ),
    "a snapshot omits the last writer's clock": Mutant(
        "", "different states", Edit(LogState, "restore", "self._weight, self._clock,", "self._weight, _,")
    ),
    "a failover keeps the epoch's tokens": Mutant(
        "",
        "falling token",
        Edit(
            LogState, "_begin_epoch", "self._leases_end = ", "machine.locks.token_base = 1 << 39; self._leases_end = "
        ),
    ),
    "old rows are kept": Mutant("", "unbounded log", Edit(LogState, "keep_from", "> kept", "> 100")),
    "polling does not slow down": Mutant(
        "idle_worker", "idle load", Edit(Composer, "_poll_at", "min(longest,", "min(longest / 3,")
    ),
    "a due timer appends no row": Mutant(
        "", "busy loop", Edit(Composer, "next_request", " or now >= self._tick_at()", "")
    ),
}
