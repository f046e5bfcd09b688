"""The wording and the log levels of the messages about a worker's start and exit."""

import subprocess
import sys

import pytest

import coord
from coord._features.calls.caller import caller_of
from coord._logs import logs
from coord._process import frameworks
from support.node_group import STEADY
from support.waiting import LONG_WAIT, MAX_WAIT, until

_JOB = """
import os, sys, coord
here = coord.open(data_dir=sys.argv[1], options=coord.Options(session_ttl=300, default_timeout=60), registry=None)
hold = here.lock("x").acquire()
if sys.argv[2] == "releases":
    hold.release()
    here.config["done"] = True
os._exit(0)
"""


def levels(caplog, text):
    logs.flush(MAX_WAIT)
    return [record.levelname for record in caplog.records if text in record.getMessage()]


def test_a_stopped_worker_is_not_called_a_member(directory):
    with coord.open(data_dir=directory, options=STEADY, registry=None) as here:
        watch = here.config.watch("k")
    for call in (lambda: next(watch), caller_of(here).loop.check):
        with pytest.raises(coord.ClosedError, match=r"^coordinator '.*' has been stopped"):
            call()


@pytest.mark.parametrize(("role", "level"), [(None, "INFO"), (frameworks.SINGLE_JOB, "DEBUG")])
def test_the_deployment_is_not_announced_for_each_job(role, level, directory, monkeypatch, caplog):
    caplog.set_level("DEBUG", "coord.host")
    monkeypatch.setattr(frameworks, "role", lambda: role)
    with coord.from_env(name=level, data_dir=directory, options=STEADY, registry=None):
        assert levels(caplog, "this process is part of") == [level]


@pytest.mark.parametrize(("job", "level"), [("releases", "DEBUG"), ("keeps", "INFO")])
def test_an_exit_is_announced_only_if_it_leaves_a_lock(job, level, directory, caplog):
    caplog.set_level("DEBUG", "coord")
    with coord.open(data_dir=directory, options=STEADY, registry=None, mode="thread"):
        subprocess.run([sys.executable, "-c", _JOB, directory, job], check=True, timeout=LONG_WAIT)
        assert until(lambda: levels(caplog, "ending the session"), "the end of the session")[0] == level
