"""Which locks, jobs and elections get series of their own, and what those series show."""

import pytest

import coord
from coord._client.counters import Counters
from coord._records.job_summary import JobSummary, KeyCounts
from coord.metrics import by_name, names
from coord.metrics.by_name import MetricsReading, PerNameTotals, with_labels
from coord.metrics.families import ELECTION, JOB, LOCK, Sample

CAP, DAY = names.CAPS[LOCK], names.EVICTION_SECONDS


def locks(count, prefix="l"):
    return [(LOCK, f"{prefix}{number}") for number in range(count)]


class Node:
    """A ledger with a clock that the test sets."""

    def __init__(self, monkeypatch, patterns=()):
        self.counters, self.patterns, self.now = Counters(), patterns, 1000.0
        self.store = names.MemoryNameStore()
        monkeypatch.setattr(by_name, "clock", lambda: self.now)
        self.ledger = PerNameTotals(self, self.store)

    def scrape(self, holds=(), waiting=(), declared=(), **more):
        reading = MetricsReading(Sample({}, {("coord_sessions",): 1}), holds, waiting, declared, **more)
        self.ledger.update(reading)
        return with_labels(self.ledger.sample(reading), self.ledger.table, self.now)


@pytest.fixture
def node(monkeypatch):
    return Node(monkeypatch)


@pytest.mark.parametrize(
    ("name", "label"),
    [
        ("customer/123", "customer/*"),
        ("customer/vip/1", "customer/vip/*"),
        ("customer/line\nbreak", "customer/*"),
        ("my customer/1", "my customer/1"),
        ("a[1]?x", "a[1]?*"),
        ("a1bx", "a1bx"),
    ],
)
def test_the_first_pattern_wins_and_only_the_star_is_special(name, label):
    assert names.labeler(["customer/vip/*", "customer/*", "a[1]?*"])(name) == label


@pytest.mark.parametrize("patterns", ["customer/*", [""], [1], ["x" * 256], ["\ud800*"], ["x"] * 201, None])
def test_invalid_patterns_are_refused(patterns):
    with pytest.raises(coord.ConfigurationError, match="metric_patterns"):
        coord.Options(metric_patterns=patterns)


def test_names_beyond_the_cap_share_one_id_and_leave_other_kinds_alone():
    table = names.admit({}, [*locks(CAP + 10), (JOB, "report")], [], 0.0)
    assert set(table) == {*locks(CAP), (LOCK, "other"), (JOB, "report")}
    assert names.id_of(table, (LOCK, "new")) == table[LOCK, "other"][0]
    assert names.id_of(table, (JOB, "new")) is None
    assert names.admit(table, locks(CAP + 20), [], 1.0) == table


def test_a_name_that_is_called_other_takes_no_place():
    assert len(names.admit({}, [(LOCK, "other"), *locks(CAP)], [], 0.0)) == CAP + 1


def test_only_idle_names_are_evicted():
    table = names.admit({}, locks(CAP), [], 0.0)
    table = names.admit(table, locks(CAP - 1), [], DAY - 1)
    assert (LOCK, "new0") not in names.admit(table, locks(1, "new"), [], DAY - 1)
    assert set(names.admit(table, locks(2, "new"), [], DAY)) == {*locks(CAP - 1), (LOCK, "new0"), (LOCK, "other")}


def test_old_records_do_not_keep_a_defined_job_out():
    old = [(JOB, f"old{number}") for number in range(1000)]
    table = names.admit(names.admit({}, [], old, 0.0), [(JOB, "report")], old, 1.0)
    assert (JOB, "report") in table
    assert names.admit(table, [], old, 2.0) == table


def test_an_evicted_name_starts_from_zero_and_no_other_count_changes(node):
    key = "coord_named_lock_wait_seconds", "l0", "count"
    for _, name in locks(CAP + 1):
        node.counters.lock_granted(name, 1.0)
    assert node.scrape()[key] == 1
    node.now += DAY
    found = node.scrape(waiting=[name for _, name in locks(CAP, "new")])
    assert key not in found
    assert found["coord_named_lock_wait_seconds", "other", "count"] == 1
    node.now += DAY
    assert node.scrape(waiting=["l0"])[key] == 0


def test_grouped_locks_add_up_and_show_the_oldest_hold(monkeypatch):
    node = Node(monkeypatch, ["customer/*"])
    node.counters.hold_ended("customer/1", 2.0)
    node.counters.hold_ended("customer/2", 3.0)
    node.counters.lock_lost("customer/2", "expired")
    node.counters.lock_lost("customer/1", "stopped")
    found = node.scrape(holds=[("customer/3", 990.0, True), ("customer/4", 940.0, True)], waiting=["customer/3"])
    assert found["coord_named_lock_hold_seconds", "customer/*", "sum"] == 5
    assert found["coord_named_lock_losses", "customer/*"] == 1
    assert found["coord_named_lock_holders", "customer/*"] == 2
    assert found["coord_named_lock_waiters", "customer/*"] == 1
    assert found["coord_named_lock_oldest_hold_seconds", "customer/*"] == 60


def test_the_locks_of_config_update_take_one_place(node):
    found = node.scrape(waiting=["update:a", "update:b"])
    assert found["coord_named_lock_waiters", "update:*"] == 2
    assert len(node.ledger.table) == 1


def test_an_election_is_leaderless_for_an_hour_and_then_retired(node):
    key = "coord_election_has_leader", "cron"
    for _ in range(100):
        node.now += 3000
        assert node.scrape(led=["election:cron"])[key] == 1
    node.now += 3000
    assert node.scrape()[key] == 0
    node.now += 600
    assert key not in node.scrape()
    assert node.scrape(declared=["election:cron"])[key] == 0


def test_a_leader_without_a_valid_lease_is_not_shown_as_leading(node):
    assert node.scrape(holds=[("election:cron", 0.0, False)])["coord_election_is_leader", "cron"] == 0


def test_a_lock_without_a_valid_lease_is_not_shown_as_held(node):
    found = node.scrape(holds=[("stock", 0.0, False)])
    assert found["coord_named_lock_holders", "stock"] == found["coord_named_lock_oldest_hold_seconds", "stock"] == 0


def test_pinning_locks_does_not_affect_other_names():
    table = names.admit({}, [(JOB, "report"), (ELECTION, "cron")], [], 0.0)
    assert names.pin_locks(table, True, 1.0) == table


def test_events_wait_while_another_process_changes_the_table(node, monkeypatch):
    def busy(change):
        raise BlockingIOError

    node.counters.job_ran("once:report", 2.0, failed=True)
    with monkeypatch.context() as patched:
        patched.setattr(node.store, "update", busy)
        with pytest.raises(BlockingIOError):
            node.scrape()
    node.counters.job_ran("once:report", 1.0, failed=True)
    assert node.scrape()["coord_job_runs", "report", "failed"] == 2


def test_a_member_that_moves_does_not_count_a_change_of_leader():
    counters = Counters(first_leader_counts=False)
    counters.role_changed(0.0, "follower", 7, "b", "started")
    assert counters.leader_changes == 0
    counters.role_changed(1.0, "follower", 8, "c", "elected")
    assert counters.leader_changes == 1


def test_many_jobs_are_combined_once_and_those_beyond_the_cap_count_as_other(node, monkeypatch):
    jobs = [JobSummary(f"j{n}", 1000.0 - n, n, "k", "failed", 1, "a", 1000.0 - n, None, "") for n in range(500)]
    node.scrape(jobs=jobs)
    monkeypatch.setattr(node.ledger, "_label", lambda name: pytest.fail("unchanged jobs were combined again"))
    found = node.scrape(jobs=list(jobs))
    assert found["coord_job_consecutive_failures", "j99"] == 99
    assert found["coord_job_consecutive_failures", "other"] == 499
    assert found["coord_job_last_success_timestamp_seconds", "other"] == 900


@pytest.mark.parametrize(("failing", "shared"), [(0, None), (3, 3)])
def test_healthy_keys_do_not_hide_other_jobs_with_the_same_label(monkeypatch, failing, shared):
    keys = KeyCounts(failing, 4, failing, "", "")
    jobs = [JobSummary(name, 1000.0, 0, "k", "done", 1, "a", 1000.0, None, "", keys) for name in ("own", "shop/1")]
    found = Node(monkeypatch, ["shop/*"]).scrape(jobs=jobs)
    assert found["coord_job_failing_keys", "own"] == failing
    assert found.get(("coord_job_failing_keys", "shop/*")) == shared
