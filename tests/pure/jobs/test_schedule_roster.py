"""The order in which the workers of a schedule try to start its runs."""

from collections import Counter
from types import SimpleNamespace

from coord._consensus.machine.records import KeyRecord
from coord._consensus.machine.values import encode_value
from coord._extensions.jobs.presence import Roster, _page_value
from coord._records.timetable import serving_key

DEFINITIONS = [f"job-{number}/0123456789ab" for number in range(400)]
WORKERS = [f"host-{number}~00ff" for number in range(8)]


def roster_of(owner, values):
    """Return the roster of `owner`. `values` has the values of each worker's keys."""
    roster = Roster(owner)
    roster.load(
        [
            (serving_key(worker, page), KeyRecord(encode_value(value), 1, 1, 1, 1, 0, 0))
            for worker, pages in values.items()
            for page, value in enumerate(pages)
        ]
    )
    return roster


def orders(workers):
    """Return the order of the workers for each definition. Each worker splits its definitions differently."""
    values = {worker: [DEFINITIONS[: 9 * cut], DEFINITIONS[9 * cut :]] for cut, worker in enumerate(workers, 1)}
    rosters = {worker: roster_of(worker, values) for worker in workers}
    ranks = [{roster.rank(one)[:2]: worker for worker, roster in rosters.items()} for one in DEFINITIONS]
    return [[rank[place, len(workers)] for place in range(len(workers))] for rank in ranks]


def test_all_workers_agree_and_each_is_preferred_for_its_share():
    counts = Counter(order[0] for order in orders(WORKERS))
    assert counts.keys() == set(WORKERS) and min(counts.values()) > 30 and max(counts.values()) < 70


def test_a_worker_that_leaves_does_not_reorder_the_others():
    assert orders(WORKERS[1:]) == [[worker for worker in order if worker != WORKERS[0]] for order in orders(WORKERS)]


def test_only_workers_that_declare_the_timetable_and_do_not_decline_it_count():
    values = {"b": [["job/1", "other/1", {"declined": [0]}]], "c": [["job/2"]], "d": [["job/1", "job/part/3"]]}
    roster = roster_of("a", values)
    assert [roster.rank(one)[1] for one in ("job/1", "other/1", "new/1")] == [2, 2, 1]
    own = {name: SimpleNamespace(definition=f"{name}/1") for name in ("job", "other")}
    assert roster.differing(own) == {"job": {"c"}}


def test_a_penalty_moves_a_worker_back_and_looks_like_a_decline_to_release_0_4():
    page = _page_value(["job/1", "other/1", "third/1"], {"job/1": 3, "other/1": None, "third/1": 0})
    assert page[-1] == {"declined": [0, 1], "penalties": [3, None]}
    roster = roster_of("a", {"b": [page], "c": [["job/1"]], "d": [["job/1", {"declined": [0], "penalties": ["?"]}]]})
    assert roster.rank("job/1", 2) == (1, 3, 1)
    assert roster.rank("job/1", roster.failure_penalty("job/1")) == (2, 3, 1)
    assert roster.rank("other/1").workers == 1


def test_an_unchanged_roster_is_not_ranked_again():
    def load(*definitions):
        roster.load([(serving_key("b", 0), KeyRecord(encode_value(list(definitions)), 1, 1, 1, 1, 0, 0))])
        return roster.rank("job/1")

    roster = Roster("a")
    assert load("job/1") is load("job/1")
    assert load("other/1").workers == 1
