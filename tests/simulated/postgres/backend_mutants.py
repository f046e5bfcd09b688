"""Mutants that each remove one rule of the backend, to show that the checkers can fail."""

from typing import NamedTuple

from coord._backends.postgres.applier import Applier
from coord._backends.postgres.composer import Composer
from coord._backends.postgres.engine import PostgresEngine
from coord._backends.postgres.follower import Follower
from coord._backends.postgres.row_clock import RowClock
from coord._backends.postgres.state import LogState
from coord._member import epoch
from simulated.postgres.memory_database import Database
from support.rewrite import Edit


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
    "shared rows have the time of the first request": Mutant(
        "grant_shares_the_sync_of_an_earlier_request",
        "two holders",
        Edit(Database, "append", "number, locked)", "number, arrival)"),
    ),
    "an append ignores that its offer was taken": Mutant(
        "", "repeated row", Edit(Database, "append", "row.body == body and", "False and")
    ),
    "an offer is not checked against the log": Mutant(
        "offer_follows_a_lost_row",
        "foreign row",
        Edit(Database, "offer", " and self._id_at(after.position) == after", ""),
    ),
    "a new epoch has no gate": Mutant(
        "failover_loses_a_grant",
        "two holders",
        Edit(LogState, "_begin_recovery", "machine.time + wait)", "machine.time)"),
    ),
    "no session resumes": Mutant(
        "restarts_keep_valid_locks",
        "lost lock",
        Edit(Applier, "resolve_doubt", "lease.is_valid(self._process.now)", "False"),
    ),
    "a session resumes without a valid lease": Mutant(
        "failover_loses_an_expiry",
        "two holders",
        Edit(Applier, "resolve_doubt", "lease.is_valid(self._process.now)", "True"),
    ),
    "any row resumes a session": Mutant(
        "failover_loses_an_expiry",
        "two holders",
        Edit(LogState, "_continue_recovery", "body.recovery == position", "True"),
    ),
    "a session in doubt is renewed": Mutant(
        "failover_loses_an_expiry",
        "two holders",
        Edit(LogState, "_renew", "session in self.recovery.in_doubt", "False"),
    ),
    "a session in doubt outlasts the gate": Mutant(
        "failover_revives_a_shared_hold",
        "falling token",
        Edit(LogState, "_continue_recovery", "self._expire(session)", "pass"),
    ),
    "a late grant is kept": Mutant(
        "failover_loses_the_expiry_of_an_unseen_grant",
        "two holders",
        Edit(Applier, "_on_recovery", "process.requests.has_late_grant()", "False"),
    ),
    "a session resumes from a snapshot": Mutant(
        "failover_loses_a_release_before_a_compaction",
        "stuck",
        Edit(Applier, "_install", "if self.is_in_doubt", "if False"),
    ),
    "the wait ignores the leases in the writer's copy": Mutant(
        "second_failover_follows_a_lost_long_lease",
        "two holders",
        Edit(Follower, "_epoch_row", "known.longest_lease, ", ""),
    ),
    "the wait ignores later sessions": Mutant(
        "long_session_opens_before_a_delayed_epoch",
        "two holders",
        Edit(LogState, "_begin_recovery", "self.longest_lease", "0"),
    ),
    "the wait is timed from before the epoch": Mutant(
        "failover_is_hidden_from_a_running_worker",
        "two holders",
        Edit(Applier, "_on_recovery", "self.silence.restart(self.state, process.now)", "pass"),
    ),
    "the wait ignores clock skew": Mutant(
        "failover_loses_an_epoch_from_a_fast_clock",
        "falling token",
        Edit(epoch, "gate_command", "ahead + CLOCK_SKEW", "ahead"),
    ),
    "a past TTL lengthens the wait": Mutant(
        "scripts_wake_a_sleeping_database", "stuck", Edit(LogState, "longest_lease", "not self.keeps_sessions", "True")
    ),
    "a single attempt fails during the wait": Mutant(
        "scripts_wake_a_sleeping_database",
        "stuck",
        Edit(LogState, "is_timing_leases", "bool(self.recovery.wait)", "False"),
    ),
    "only the cluster time ends the wait": Mutant(
        "scripts_keep_starting_after_a_restart", "stuck", Edit(LogState, "_continue_recovery", "not is_timed and ", "")
    ),
    "every worker begins an epoch": Mutant(
        "workers_begin_an_epoch_together",
        "repeated recovery",
        Edit(LogState, "_begin_epoch", "seen_recovery == self.recovery.position", "True"),
    ),
    "holds outlast the schema": Mutant(
        "schema_is_dropped_and_created_again",
        "two holders",
        Edit(PostgresEngine, "_check_connection", "self.link.is_schema_missing", "False"),
    ),
    "holds outlast their rows": Mutant(
        "rows_are_deleted", "two holders", Edit(Applier, "receive", "self.follower.has_diverged", "False")
    ),
    "a new group starts at a whole minute": Mutant(
        "rows_are_deleted",
        "falling token",
        Edit(Follower, "_epoch_row", "start_command(now)", "start_command(now // 60 * 60)"),
    ),
    "the protocol version rises during the wait": Mutant(
        "newer_worker_recovers_a_lost_upgrade",
        "stopped process",
        Edit(LogState, "common_protocol", " or self.machine.locks.gate.opens_at", ""),
    ),
    "an epoch repeats a lost upgrade": Mutant(
        "newer_worker_recovers_a_lost_upgrade",
        "stopped process",
        Edit(Follower, "_epoch_row", "state.machine.protocol", "known.machine.protocol"),
    ),
    "an older revision is adopted": Mutant(
        "older_worker_recovers_a_lost_upgrade",
        "older state",
        Edit(Follower, "_may_replace", "new.store.revision >= old.store.revision", "True"),
    ),
    "writes renew a session that was given up": Mutant(
        "schema_is_missing_briefly",
        "stuck",
        Edit(Composer, "_renewed_session", 'own.lease.ended == "expired"', "False"),
    ),
    "a hung process tries to resume": Mutant(
        "restart_finds_a_hung_holder",
        "busy loop",
        Edit(Applier, "resolve_doubt", "self._process.now < own.beat_by", "True"),
    ),
    "a snapshot omits the recovery": Mutant(
        "", "different states", Edit(LogState, "restore", "Recovery(*recovery)", "Recovery()")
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
        "failover_loses_an_epoch_from_a_fast_clock",
        "falling token",
        Edit(LogState, "_begin_recovery", "self.recovery = ", "machine.locks.token_base &= -1 << 39; self.recovery = "),
    ),
    "old rows are kept": Mutant("", "unbounded log", Edit(LogState, "keep_from", "> kept", "> 100")),
    "polling does not slow down": Mutant(
        "idle_worker", "idle load", Edit(Composer, "_poll_at", "min(longest,", "min(longest / 3,")
    ),
    "a due timer appends no row": Mutant(
        "", "busy loop", Edit(Composer, "next_request", " or now >= self._tick_at()", "")
    ),
}
