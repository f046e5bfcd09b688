"""A watch and a party membership from before the fork continue in workers that never call the handle."""

import json
import re
from importlib.util import find_spec
from pathlib import Path

import pytest

import coord
from support.server import Server
from support.slow import slow
from support.waiting import until


def set_flag_once_joined(server: Server) -> list[str]:
    """Wait until the parent and its worker are in the party, and set the flag. Return the names in the party."""
    with coord.open(data_dir=server.data, registry=None) as here:
        until(lambda: len(here.party("workers")) == 2, "the worker joins")
        here.config["flags/checkout"] = "new"
        return list(here.party("workers"))


@pytest.mark.parametrize(
    ("module", "kind"),
    [*slow(("flags", "sync"), ("flags", "gevent")), ("flags_patched", "gevent")],
)
def test_gunicorn(directory: Path, module: str, kind: str) -> None:
    if not all(map(find_spec, ("gunicorn", "gevent"))):
        pytest.skip("gunicorn or gevent is not installed")
    options = ["--preload", "--worker-class", kind, "--bind", "unix:{socket}"]
    with Server(directory, "gunicorn", f"real.contrib.{module}", *options) as server:
        worker = server.get()["pid"]
        assert any(name.endswith(f"-{worker}") for name in set_flag_once_joined(server))
        until(lambda: server.get() == {"pid": worker, "flags": {"flags/checkout": "new"}}, "the worker has the flag")
        if module == "flags_patched":
            until(lambda: f"the work has stopped in {worker}" in server.log(), "the parent's work ends in the worker")
        # With greenlets from before the fork, `threading` prints tracebacks of its own.
        assert not re.search(r'File ".*/coord/\w+/\w+\.py"|tries again|Retrying in', server.log()), server.log()


@pytest.mark.slow
def test_celery(directory: Path) -> None:
    pytest.importorskip("celery")
    from real.contrib.broker import app_at

    options = ["--concurrency", "1", "--without-mingle"]
    with Server(directory, "celery", "-A", "real.contrib.flags_tasks", "worker", *options) as server:
        set_flag_once_joined(server)
        app_at(directory).send_task("report")
        until((directory / "report").exists, "the task reports")
        report = json.loads((directory / "report").read_text())
        assert report["flags"] == {"flags/checkout": "new"}
        assert report["pid"] != server.process.pid
