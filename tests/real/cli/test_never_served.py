"""`coord status` and `coord job` show a schedule that a connected process declares, but that was never served."""

import json

import pytest

import coord
from coord._features.calls.caller import caller_of
from coord._lifecycle import serving
from coord._records.timetable import SERVING, UNSERVED
from support.command_line import error_line, output
from support.node_group import STEADY
from support.waiting import until

YEARLY = "0 0 1 1 *"


@pytest.fixture
def path(workdir, monkeypatch):
    monkeypatch.setattr(serving, "UNSERVED_SECONDS", 0.0)
    monkeypatch.setattr(serving, "_CHECK_SECONDS", 0.1)
    return str(workdir / "d")


def process(path, *names, serve):
    here = coord.open(data_dir=path, options=STEADY, registry=None, serve=serve)
    for name in names:
        here.schedule(name, YEARLY)(lambda: None)
    return here


def states(path):
    return {job["name"]: job["state"] for job in json.loads(output("job", "ls", "-d", path, "-o", "json"))}


def problems(path):
    found = json.loads(output("status", "-d", path, "-o", "json"))["problems"]
    return [(problem["kind"], problem["name"]) for problem in found if problem["severity"] != "notice"]


def test_it_is_listed_until_a_worker_serves_it(path):
    with process(path, "report", serve=False) as here:
        until(lambda: states(path) == {"report": "unserved"}, "the job")
        until(lambda: problems(path) == [("unserved", "schedule 'report'")], "the problem")
        assert output("job", "ls", "-d", path).splitlines()[1].split() == ["report", "unserved", *"----", "0"]
        assert "unserved" in output("job", "show", "report", "-d", path)
        assert "There is no job" in error_line(1, "job", "show", "other", "-d", path)
        assert "still declare it" in error_line(1, "job", "remove", "report", "-d", path)
        assert not here.config.keys(SERVING, linearizable=True)  # other workers would leave runs to this process
        with process(path, "report", serve=True):
            until(lambda: states(path) == {"report": "scheduled"} and not problems(path), "the worker")
            until(lambda: not here.config.keys(UNSERVED), "the withdrawal")


def test_a_schedule_that_another_process_serves_is_not_reported(path):
    with process(path, "served", serve=True) as worker:
        until(lambda: states(path) == {"served": "scheduled"}, "the worker")
        with process(path, "served", "forgotten", serve=False):
            assert until(lambda: [names for _, names in worker.config.items(UNSERVED)]) == [["forgotten"]]


def test_an_unserved_leader_function_is_not_listed_as_a_job(path):
    with process(path, serve=False) as here:
        here.on_leader(lambda leadership: (yield))
        here.schedule("report", YEARLY)(lambda: None)
        until(lambda: "report" in states(path), "the job")
        assert states(path) == {"report": "unserved"}


def test_a_script_or_a_starting_worker_is_not_reported(path, monkeypatch):
    monkeypatch.setattr(serving, "UNSERVED_SECONDS", 3600.0)
    with process(path, "report", serve=False) as here:
        until(lambda: caller_of(here).serving._unserved_since < float("inf"), "a check that finds no worker")
        assert states(path) == {} and problems(path) == []
