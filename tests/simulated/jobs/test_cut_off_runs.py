"""A run whose worker has died is either repeated, or reported in one warning."""

import pytest

import coord
from coord._logs import logs
from coord.testing import Group
from simulated.jobs.clients import ClientDeployment
from simulated.jobs.deployment import NOON

pytestmark = pytest.mark.quick


def warnings_with(caplog, text):
    logs.flush(60)
    return [one.getMessage() for one in caplog.records if one.levelname == "WARNING" and text in one.getMessage()]


@pytest.mark.parametrize(
    ("seconds", "options", "expected"),
    [(10, {}, "cut off"), (10, {"attempts": 1}, "cut off"), (0, {"attempts": 1}, "abandoned"), (0, {}, None)],
)
def test_the_run_of_a_schedule(caplog, seconds, options, expected):
    def work(run):
        if run is site.runs[0]:
            site.group.run(seconds)
            site.kill(run.worker)

    with ClientDeployment(NOON - 3, members=1, workers=2) as site:
        site.declare(8, work=work, **options)
        site.run_until(NOON + 20)
        assert site.dues().count(NOON) == (1 if expected else 2) and NOON + 16 in site.dues()
        assert bool(warnings_with(caplog, "abandoned")) == (expected == "abandoned")
        found = warnings_with(caplog, "cut off")
        assert len(found) == (expected == "cut off")
        assert all(site.runs[0].worker in text and "`coord job run job" in text for text in found)


@pytest.mark.parametrize(
    ("keys", "options", "expected"),
    [
        ("bbc", {}, "period 'b' has started"),
        ("aab", {"attempts": 1}, "no attempts left"),
        ("ab", {}, None),
        ("ba", {"lock_per_key": True}, None),
    ],
)
def test_the_run_of_a_once_job(caplog, keys, options, expected):
    with Group(virtual=True) as group:
        dying, survivor = group.followers()
        with pytest.raises(coord.CoordError):
            dying.once("job", key="a", **options)(lambda: group.kill(dying))()
        group.run(30)
        for key in keys:
            survivor.once("job", key=key, **options)(lambda: None)()
        found = warnings_with(caplog, "cut off")
        assert len(found) == bool(expected)
        assert all(expected in text and f"period 'a', because its worker {dying.name}" in text for text in found)
