"""What a group costs the database: connections, rows and storage. Each scenario must fail without its rules."""

from functools import partial
from unittest import mock

import pytest

from coord._backends.postgres.applier import Applier
from coord._backends.postgres.composer import Composer
from coord._backends.postgres.engine import PostgresEngine
from coord._backends.postgres.lifecycle import Lifecycle
from coord._backends.postgres.rejections import Rejections
from coord._backends.postgres.state import LogState
from coord._client.lock_request import GRANTED
from coord._consensus.machine import commands, replies, state_snapshot
from simulated.postgres.invariants import Violation, require
from simulated.postgres.virtual_group import Group
from support.rewrite import Edit, rewritten

SCENARIOS = []
MUTANTS = []
LARGE = 60_000


def scenario(**mutants):
    """Register a scenario, and the mutants that it catches."""

    def register(function):
        SCENARIOS.append(function)
        MUTANTS.extend(pytest.param(function, edit, id=name) for name, edit in mutants.items())
        return function

    return register


def submit(worker, maker, *arguments):
    answers = []
    worker.post(partial(worker.engine.submit, maker, arguments, answers.append))
    return answers


def log_bytes(group):
    return sum(len(row.body) for row in group.database.tables.log)


def lease_left(worker):
    return worker.engine.lease.remaining(worker.clock())


# -- reconnects


@scenario(
    no_backoff=Edit(Lifecycle, "delay_retry", "factor * ", ""),
    backoff_is_unlimited=Edit(Lifecycle, "delay_retry", "_BACKOFF_FACTOR_MAX", "math.inf"),
    backoff_within_the_lease=Edit(Lifecycle, "delay_retry", "_PROMPT_SECONDS", "1"),
    backoff_never_ends=Edit(PostgresEngine, "_on_response", "self._lifecycle.end_backoff()", "pass"),
)
def reconnects_slow_down_only_in_a_long_outage(group):
    worker = group.start()
    worker.link.dial = dial = mock.Mock(wraps=worker.link.dial)
    group.database.fail_over(down=600)
    group.run(600)
    require(130 < dial.call_count < 300, "reconnects", dial.call_count)
    group.until(lambda: worker.link.is_open, 5, "a connection")
    for _ in range(5):
        group.run(2)
        group.database.fail_over(down=7)
        group.until(lambda: worker.link.is_open, 7.9, "a connection")


@scenario(a_login_ends_the_backoff=Edit(Lifecycle, "dial", "finish()", "finish(); self.end_backoff()"))
def reconnects_slow_down_while_only_writes_fail(group):
    link = group.start().link
    send = link.send
    link.send = lambda request: link.drop("the disk is full") if request.body else send(request)
    link.dial = mock.Mock(wraps=link.dial)
    group.run(300)
    require(link.dial.call_count < 200, "reconnects", link.dial.call_count)


# -- renewals


@scenario(
    every_renewal_is_a_row=Edit(Composer, "_must_renew", "keepalives >= _IDLE_KEEPALIVES", "True"),
    idle_sessions_renew_late=Edit(Composer, "_must_renew", "keepalives >= _IDLE_KEEPALIVES", "False"),
    holders_skip_renewals=Edit(Composer, "_must_renew", "return holds_lock or", "return"),
    key_owners_skip_renewals=Edit(Composer, "_must_renew", "own.has_keys", "False"),
    a_skipped_renewal_reads_nothing=Edit(Composer, "next_request", " or self._is_renewal_new", ""),
)
def only_idle_sessions_skip_renewals(group):
    holder, owner, waiter, idle = [group.start() for _ in range(4)]
    group.hold(holder)
    waiter.acquire("lock")
    owner.engine.own.has_keys = True
    group.answer(submit(owner, commands.put, "key", b"", True))
    before = len(group.database.tables.lineage)
    for _ in range(300):
        group.run(0.1)
        require(min(map(lease_left, (holder, owner))) > 8.5, "short lease")
        require(min(map(lease_left, (waiter, idle))) > 6.5, "short lease")
        require(idle.engine.age(idle.clock()) < 1.1, "outdated copy")
    rows = len(group.database.tables.lineage) - before
    require(rows <= 2 * 31 + 2 * 11, "idle load", rows)


@scenario(a_skipped_renewal_is_dropped=Edit(Composer, "next_request", "if appends:", "if True:"))
def a_grant_renews_an_idle_session(group):
    holder, waiter = [group.start() for _ in range(2)]
    held = group.hold(holder)
    waiting = waiter.acquire("lock")
    group.until(lambda: lease_left(waiter) < 8, 10, "two skipped renewals")
    group.run(0.1)
    holder.release(held)
    group.until(lambda: waiting.outcome == GRANTED, 1, "the grant")
    group.until(lambda: lease_left(waiter) > 8.5, 0.05, "a renewal")


@scenario(any_write_renews=Edit(Composer, "_renewed_session", "0 if must_end", "0 if False"))
def a_hung_holder_keeps_writing(group):
    hung, other = [group.start() for _ in range(2)]
    group.hold(hung)
    waiting = other.acquire("lock")
    hung.engine.own.beat_by = hung.clock() + 1
    sessions = set()
    for second in range(30):
        require(group.answer(hung.put("status"))[0] == replies.OK, "lost write")
        require(second < 13 or waiting.outcome == GRANTED, "stuck", "the lock has not passed on")
        sessions.add(hung.engine.lease.session)
        group.run(1)
    require(len(sessions) == 3, "stuck", "a session that opened during the hang did not expire")


# -- reads


@scenario(a_read_waits_for_a_poll=Edit(Composer, "next_request", "reads = self.reads or ", "reads = "))
def reads_share_one_query_even_if_it_finds_rows(group):
    reader, writer = [group.start() for _ in range(2)]
    group.run(2)
    send = reader.link.send = mock.Mock(wraps=reader.link.send)
    for _ in range(20):
        group.answer(submit(writer, commands.delete, "absent"))  # which notifies no process
        group.until(lambda: reader.engine._composer.pending is None, 1, "the end of a request")
        send.reset_mock()
        started_at = reader.clock()
        for answers in [reader.read() for _ in range(3)]:
            group.answer(answers)
        require(send.call_count == 1 and reader.clock() - started_at < 0.05, "slow read", send.call_count)


# -- rejected writes


def start_full(group):
    """Return two workers of a group that has room for one large value, which the key "full" uses."""
    workers = [group.start(max_state_bytes=3 * LARGE // 2) for _ in range(2)]
    group.answer(workers[0].put("full", size=LARGE, ttl=100))
    group.run(2)
    return workers


@scenario(rejected_writes_are_appended=Edit(Composer, "next_request", "self._rejections.answer()", "False"))
def rejected_writes_are_not_stored(group):
    worker, _ = start_full(group)
    before = log_bytes(group)
    value = bytes(LARGE)
    answers = [
        submit(worker, commands.put, "key", value),
        submit(worker, commands.transaction, (), [commands.put_operation("key", value)]),
        submit(worker, commands.put, "full", value, False, 0, commands.ABSENT),
        submit(worker, commands.put, "small", b""),
    ]
    statuses = [group.answer(answer)[0] for answer in answers]
    require(statuses == [replies.QUOTA, replies.QUOTA, replies.CONFLICT, replies.OK], "wrong reply", statuses)
    require(log_bytes(group) - before < LARGE, "unbounded log")


@scenario(an_outdated_copy_rejects=Edit(Rejections, "answer", "proposal not in covered", "False"))
def another_process_has_made_room(group):
    worker, other = start_full(group)
    worker.freeze(0.5)
    group.run(0.1)
    group.answer(submit(other, commands.delete, "full"))
    require(group.answer(worker.put("key", size=LARGE))[0] == replies.OK, "wrong reply")


@scenario(a_rejection_overtakes=Edit(Rejections, "answer", "break", "continue"))
def an_earlier_write_makes_room(group):
    worker, _ = start_full(group)
    submit(worker, commands.delete, "full")
    require(group.answer(worker.put("key", size=LARGE))[0] == replies.OK, "wrong reply")


@scenario(a_sent_write_is_rejected=Edit(Rejections, "_predict", "if proposal.sent", "if False"))
def an_abandoned_request_arrives_after_the_rejection(group):
    worker, other = [group.start(max_state_bytes=3 * LARGE // 2) for _ in range(2)]
    group.run(0.5)
    with mock.patch.object(worker.link, "send") as send:
        answers = worker.put("key", size=LARGE)
        group.run(0.1)
    [late] = send.call_args.args
    assert len(late.body) > LARGE
    group.answer(other.put("full", size=LARGE, ttl=100))
    require(group.answer(answers)[0] == replies.QUOTA, "wrong reply")
    group.answer(submit(other, commands.delete, "full"))
    assert group.database.append(late.after, late.body)
    group.answer(other.read())
    require(other.engine.machine.store.get("key") is None, "wrong reply", "a rejected write took effect")


# -- compaction


@scenario(nobody_stores_a_missed_snapshot=Edit(Applier, "_apply", " or self._owes_snapshot", ""))
def writers_exit_without_stopping(group):
    for _ in range(40):
        worker = group.start()
        group.until(lambda: not worker.engine.is_compacting, 5, "the start")  # noqa: B023
        group.answer(worker.put("key", size=LARGE))
        worker.kill()
    require(log_bytes(group) < 15 * LARGE, "unbounded log", log_bytes(group))


@scenario(a_checkpoint_replaces_the_upload=Edit(Applier, "_apply", " and self.upload is None", ""))
def writes_are_faster_than_the_upload(group):
    worker = group.start()
    group.enter_context(mock.patch.object(state_snapshot, "CHUNK_BYTES", 100))
    for number in range(120):
        group.answer(worker.put(f"key/{number % 2}", size=LARGE))
    require(log_bytes(group) < 60 * LARGE, "unbounded log", log_bytes(group))


@scenario(large_intervals_are_all_kept=Edit(LogState, "keep_from", "// interval", "// _CHECKPOINT_WEIGHT"))
def the_log_of_a_large_state_is_about_twice_its_size(group):
    worker = group.start()
    for number in range(80):
        group.answer(worker.put(f"key/{number % 15}", size=LARGE))
        group.run(0.1)
    require(log_bytes(group) < 35 * LARGE, "unbounded log", log_bytes(group))


@pytest.mark.parametrize("listens", [True, False], ids=["notified", "polling"])
@pytest.mark.parametrize("run", SCENARIOS)
def test_scenario(run, listens):
    with Group(listens=listens) as group:
        run(group)


@pytest.mark.slow
@pytest.mark.parametrize(("run", "edit"), MUTANTS)
def test_a_mutant_is_caught(run, edit):
    with rewritten([edit]), Group() as group, pytest.raises(Violation):
        run(group)
