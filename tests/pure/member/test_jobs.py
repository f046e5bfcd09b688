"""Job summaries: the history that records carry forward, and a member's summary of all records of a job."""

import random
from collections import Counter
from types import SimpleNamespace

import pytest

from coord._consensus.machine.config_store import ConfigStore
from coord._consensus.machine.lock_table import EPOCH_SHIFT
from coord._consensus.machine.records import make_row
from coord._consensus.machine.values import decode_value, encode_value
from coord._extensions.jobs import rules as job_rules
from coord._extensions.jobs.rules import Period
from coord._records.job_record import EARLIER_MAX
from coord._records.job_summary import JobSummary, summarize
from coord._records.job_trigger import Trigger
from coord._reporting import job_index as jobs
from coord._reporting.job_index import JobIndex, job_summaries
from support.interruptions import interrupt_everywhere


class Member:
    """A real store, written by the rules of `once`. Each start and end of a run advances the clock by a second."""

    def __init__(self):
        self.store, self.held, self.now = ConfigStore(), {}, 0.0
        locks = SimpleNamespace(records=self.held.values)
        self.machine = SimpleNamespace(store=self.store, locks=locks)
        self.job_index = JobIndex(self.store)

    def group_time(self):
        return 0

    def grant(self, name="bill"):
        """Grant the job's lock, in a revision of its own."""
        self.write({"lock": encode_value(name)})
        hold = SimpleNamespace(
            owner="a~1", session=1, token=(7 << EPOCH_SHIFT) - 1, granted=self.store.revision, granted_at=0
        )
        self.held[name] = SimpleNamespace(name=f"once:{name}", holders={1: hold})

    def read(self, path, linearizable=False):
        record = self.store.get(path)
        return (None, 0) if record is None else (decode_value(record.value), record.revision)

    def write(self, values):
        """Commit encoded values in one revision. None deletes the key."""
        revision, writes = self.store.revision + 1, []
        for key, value in values.items():
            before = self.store.row(key)
            writes.append((key, before, value and make_row(key.encode(), value, revision, before, 0, 0)))
        self.store.commit(revision, writes, 0)

    def commit(self, update):
        self.write({put.key: encode_value(self.stored(put.value)) for put in update.puts})

    def stored(self, value):
        return value

    def begin(self, key, name="bill", explicit=False, again=False):
        self.grant(name)
        self.now += 1
        period = Period(name, key, explicit, retry=0, trigger=Trigger("t", 0, "me", "", True) if again else None)
        start = job_rules.begin(period, self.read, "a", self.now)
        self.commit(start.update)
        return period, start.record

    def run(self, key, error=None, **options):
        period, record = self.begin(key, **options)
        self.now += 1
        self.commit(job_rules.end(period, self.read, record, error and job_rules.Failure(error), self.now))
        self.held.clear()
        return self.now

    def expire(self, *keys):
        self.write({f"coord/once/bill/{key}": None for key in keys})

    def put_old_record(self, key, state, tries, began):
        ended = None if state == "running" else began + 1
        record = {"state": state, "tries": tries, "by": "a", "began": began, "ended": ended, "error": ""}
        self.write({f"coord/once/bill/{key}": encode_value(record), "coord/once-newest/bill": encode_value(key)})
        self.now = began + 1

    def history(self):
        (job,) = job_summaries(self, 0)
        return job.last_success, job.failures

    def carried(self, key):
        """Return the history that a client sees in one record."""
        path = f"coord/once/bill/{key}"
        job = summarize(path, self.read(path)[0])
        return job.last_success, job.failures


@pytest.fixture
def member():
    return Member()


def test_the_last_success_and_the_failures_outlive_expired_records(member):
    succeeded = member.run("0")
    for day in range(1, 8):
        member.run(str(day), "no database")
        member.run(str(day), "no database")
        member.expire(day - 1)
    assert job_summaries(member, 0) == [JobSummary("bill", succeeded, 14, "7", "failed", 2, "a", 29, 30, "no database")]
    assert member.carried("7") == (succeeded, 14)
    succeeded = member.run("7")
    assert member.history() == member.carried("7") == (succeeded, 0)


def test_a_run_in_progress_does_not_count_but_an_interrupted_run_does(member):
    member.begin("monday")
    assert member.history() == (0, 0)
    member.held.clear()
    assert [(job.state, job.failures) for job in job_summaries(member, 0)] == [("interrupted", 1)]
    member.begin("monday")
    assert member.history() == member.carried("monday") == (0, 1)
    member.run("tuesday", "error")
    assert member.history() == member.carried("tuesday") == (0, 3)


def test_a_run_that_ends_during_the_call_is_not_reported_as_interrupted(member):
    period, record = member.begin("monday")
    member.machine.locks.records = lambda: member.commit(job_rules.end(period, member.read, record, None, 2.0)) or []
    assert [(job.state, job.failures) for job in job_summaries(member, 0)] == [("running", 0)]


def test_backfills_count_as_runs(member):
    succeeded = member.run("monday")
    member.run("tuesday", "error")
    member.run("old", "error", explicit=True)
    assert member.history() == member.carried("old") == (succeeded, 2)
    member.run("tuesday", "error")
    assert member.history() == (succeeded, 3)
    succeeded = member.run("old", explicit=True)
    assert member.history() == (succeeded, 0)
    member.run("wednesday", "error")
    assert member.history() == (succeeded, 1)


def test_a_host_that_is_still_in_the_previous_period_does_not_reset_the_failures(member):
    succeeded = member.run("monday")
    member.run("tuesday", "error")
    member.commit(job_rules.check(Period("bill", "monday"), member.read, 0.0).renewal)
    assert member.history() == (succeeded, 1)
    member.run("tuesday", "error")
    assert member.history() == member.carried("tuesday") == (succeeded, 2)


def test_a_job_with_only_explicit_keys_is_summarized_from_all_its_records(member):
    orders = [str(number) for number in range(600)]
    random.Random(1).shuffle(orders)
    for number, order in enumerate(orders):
        ended = member.run(order, None if number in (100, 399) else "error", explicit=True)
        if number == 399:
            succeeded = ended
    assert member.history() == (succeeded, 200)
    assert job_summaries(member, 0)[0].key == orders[-1]


class OldMember(Member):
    """Stores what 0.3.0 stores."""

    def stored(self, value):
        if not isinstance(value, dict):
            return [self.stored(one) for one in value] if isinstance(value, list) else value
        return {field: self.stored(one) for field, one in value.items() if "revision" not in field}


@pytest.mark.parametrize("release", [Member, OldMember])
def test_a_repeat_that_fails_counts_once_wherever_its_record_is(release):
    member = release()
    for day in range(400):
        succeeded = member.run(f"{day:03}")
    assert member.history() == (succeeded, 0)
    member.run("399", "error", again=True)
    assert member.history() == (succeeded, 1)
    member.run("007", "error", explicit=True, again=True)
    assert (job_summaries(member, 0)[0].key, member.history()) == ("007", (succeeded, 2))


@pytest.mark.parametrize("release", [Member, OldMember])
def test_a_clock_that_is_ahead_hides_no_later_run(release):
    member = release()
    member.now = 1e6
    succeeded = member.run("monday")
    member.now = 0
    member.run("tuesday", "error")
    member.commit(job_rules.check(Period("bill", "monday"), member.read, 1e6).renewal)
    assert (job_summaries(member, 0)[0].key, member.history()) == ("tuesday", (succeeded, 1))
    succeeded = member.run("tuesday")
    assert (job_summaries(member, 0)[0].state, member.history()) == ("done", (succeeded, 0))


def test_the_lock_decides_whether_a_job_is_running(member):
    def state():
        return [(job.state, job.key, job.by, job.failures) for job in job_summaries(member, 0)]

    member.begin("order", explicit=True)
    assert state() == [("running", "order", "a", 0)]
    member.expire("order")
    assert state() == [("running", "", "a", 0)]
    member.begin("monday")
    member.grant()  # the first holder has died
    assert state() == [("running", "", "a", 1)]


@pytest.mark.parametrize("seed", range(30))
def test_the_history_is_exact_whatever_the_clocks_show(seed):
    member, rng, done = Member(), random.Random(seed), set()
    succeeded, failures, tries = 0, 0, Counter()
    for _ in range(40):
        member.now, key, result = rng.uniform(0, 1000), str(rng.randrange(12)), rng.choice(["done", "error", "crash"])
        options = {"explicit": int(key) % 2 == 0, "again": True}
        if tries[key] > EARLIER_MAX:
            continue
        tries[key] += 1
        if result == "crash":
            member.begin(key, **options)
            member.held.clear()
        else:
            ended = member.run(key, None if result == "done" else result, **options)
        succeeded, failures = (ended, 0) if result == "done" else (succeeded, failures + 1)
        done = done | {key} if result == "done" else done - {key}
        if done and (renewal := job_rules.check(Period("bill", rng.choice(sorted(done))), member.read, 0.0).renewal):
            member.commit(renewal)
        assert (job_summaries(member, 0)[0].key, member.history()) == (key, (succeeded, failures))


def test_records_of_older_releases(member):
    member.put_old_record("monday", "done", 3, 10.0)
    assert member.history() == member.carried("monday") == (11, 0)
    member.put_old_record("tuesday", "failed", 2, 20.0)
    assert (member.history(), member.carried("tuesday")) == ((11, 2), (0, 2))
    member.run("tuesday", "error")
    assert member.history() == (11, 3)


def test_jobs_are_listed_most_recent_first_even_if_their_names_are_nested(member):
    for name, key in (("a", "a"), ("a/b", "x/y"), ("b", "1"), ("a", "z")):
        member.run(key, name=name)
    assert [(job.name, job.key) for job in job_summaries(member, 0)] == [("a", "z"), ("b", "1"), ("a/b", "x/y")]
    member.write(dict.fromkeys(member.store.keys()))
    assert job_summaries(member, 0) == []


def test_foreign_values_are_ignored_or_bounded(member):
    foreign = [None, "text", [], {}, {"state": [], "began": 1}, {"state": "done", "began": 1e300}]
    member.write({f"coord/once/x/{number}": encode_value(value) for number, value in enumerate(foreign)})
    member.write({"coord/once/x/bytes": b"\xc1", "coord/once/nameless": encode_value({"state": "done", "began": 1})})
    assert job_summaries(member, 0) == []
    odd = {"state": "failed", "began": 1, "tries": -1, "by": 7, "error": "e" * 999, "failures": "", "last_success": []}
    member.write({"coord/once/x/%ff": encode_value(odd)})
    assert job_summaries(member, 0) == [
        JobSummary("x", 0, 1, "\ufffd", "failed", 1, "", 1, None, "e" * 126 + "..." + "e" * 127)
    ]


def test_a_call_decodes_a_bounded_number_of_records_and_only_changed_blocks(member, monkeypatch):
    decoded = []
    monkeypatch.setattr(jobs, "_DECODED_MAX", 200)
    monkeypatch.setattr(jobs, "decode_value", lambda value: decoded.append(value) or decode_value(value))

    def cost():
        decoded.clear()
        job_summaries(member, 0)
        return len(decoded)

    for order in range(1000):
        succeeded = member.run(f"{order:04}", explicit=True)
    costs = [cost() for _ in range(6)]
    assert (sum(costs), costs[-1]) == (1000, 0)
    assert max(costs) <= 200 + 128
    assert member.history() == (succeeded, 0)
    member.write({"unrelated": encode_value(1)})
    assert cost() == 0
    member.run("0500a", "error", explicit=True)
    assert 0 < cost() <= 129
    assert member.history() == (succeeded, 1)


@pytest.mark.parametrize("has_partial_scan", [False, True])
def test_a_complete_call_reads_all_records_without_blocking_the_loop(member, monkeypatch, has_partial_scan):
    seen_by_loop = []
    monkeypatch.setattr(jobs, "_DECODED_MAX", 200)
    monkeypatch.setattr(jobs, "yield_gil", lambda: seen_by_loop.append(job_summaries(member, 0)))
    for order in range(1000):
        member.run(f"{order:04}", explicit=True)
    if has_partial_scan:
        assert job_summaries(member, 0) == []
    member.run("0000a", "error", explicit=True)
    assert [job.failures for job in job_summaries(member, 0, complete=True)] == [1]
    assert seen_by_loop[0] == []


def test_the_summaries_follow_a_snapshot_that_replaces_the_store(member):
    member.run("monday")
    assert member.history() == (2, 0)
    other = Member()
    other.run("monday", "error")
    other.run("monday", "error")
    member.store.become(other.store)
    assert member.history() == (0, 2)


def test_a_run_does_not_summarize_the_jobs_of_other_blocks_again(member):
    for number in range(3000):
        member.run("monday", name=f"invoice/{number:04}")
    before = job_summaries(member, 0)[0]
    member.run("monday", name="bill")
    assert job_summaries(member, 0)[1] is before


def test_an_interrupted_scan_is_repeated():
    member = Member()
    member.run("1")
    modules = (jobs.__name__, "coord._platform.interrupts")
    for error in interrupt_everywhere(lambda: member.job_index.latest_runs(), modules):
        assert len(member.job_index.latest_runs()) == 1, error
        member.job_index = JobIndex(member.store)
