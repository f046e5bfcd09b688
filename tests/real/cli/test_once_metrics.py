"""Runs of `coord once run` count in the job metrics."""

from pathlib import Path

import pytest
from prometheus_client import CollectorRegistry

import coord
from support.command_line import run, run_forked
from support.waiting import until


def succeed_and_fail(directory: Path) -> None:
    for key, program, code in (("monday", "sleep 0.1", 0), ("monday", "false", 0), ("tuesday", "false", 1)):
        done = run_forked("once", "run", "report", key, "-d", str(directory), "--", *program.split())
        assert (done.returncode, done.stderr) == (code, "")


def check_counts(registry: CollectorRegistry) -> None:
    def value(family: str, **labels: str) -> float | None:
        return registry.get_sample_value(family, {"group": "coord", "node": "a", "name": "report", **labels})

    until(lambda: value("coord_job_duration_seconds_count") == 2, "both runs are counted")
    assert [value("coord_job_runs_total", result=result) for result in ("succeeded", "failed")] == [1, 1]
    assert value("coord_job_duration_seconds_sum") >= 0.1


@pytest.mark.parametrize("start", [pytest.param(coord.Node, marks=pytest.mark.slow), coord.open])
def test_runs_count_in_the_metrics_of_a_running_application(workdir: Path, start) -> None:
    registry = CollectorRegistry()
    with start("a", data_dir=workdir, registry=registry):
        succeed_and_fail(workdir)
        check_counts(registry)


def test_runs_count_while_the_application_is_stopped(workdir: Path) -> None:
    coord.open("a", data_dir=workdir, registry=None).stop()
    succeed_and_fail(workdir)
    registry = CollectorRegistry()
    with coord.open("a", data_dir=workdir, registry=registry):
        check_counts(registry)


def test_commands_accept_the_metrics_files(workdir: Path) -> None:
    directory = workdir / "d"
    with coord.open(data_dir=directory, registry=CollectorRegistry()):
        until(lambda: list(directory.glob("metrics-*")), "the metrics are written")
    at = ("-d", str(directory))
    assert "belongs to member 'node'" in run("doctor", "--seconds", "0.1", *at).stdout
    for command in (
        ("wal", "verify", str(directory)),
        ("snapshot", "save", str(workdir / "backup"), *at),
        ("recover", "--force-new-cluster", "--yes-i-know", "coord", *at),
        ("ls", *at),
    ):
        assert run(*command).returncode == 0, command
