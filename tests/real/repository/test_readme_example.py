"""The README's web worker does what the README says, with the printed commands."""

import json
import os
import re
import signal

import pytest

import coord
from support.checkout import ROOT
from support.exposition import fetch
from support.pages import blocks, run_shell, without_load_warnings
from support.ports import free_port
from support.server import Server
from support.waiting import until

pytest.importorskip("flask")
pytest.importorskip("gunicorn")

README = (ROOT / "README.md").read_text(encoding="utf-8").replace(".venv/bin/", "")
INSTALL, SERVE = blocks(README, "sh")[2].splitlines()


def test_the_commands_install_the_framework_and_the_server():
    assert INSTALL.split() == ["pip", "install", re.search(r"from (\w+) import", README)[1], SERVE.split()[0]]


def test_the_example_in_three_workers(harness):
    directory = harness.directory
    address = f"127.0.0.1:{free_port()}"
    readme = README.replace("127.0.0.1:8000", address).replace("9464", str(free_port()))
    (directory / "app.py").write_text(blocks(readme)[0])
    requests, metrics = blocks(readme, "console")

    def output(transcript):
        return run_shell("\n".join(re.findall(r"(?m)^\$ (.+)", transcript)).replace("curl -X", "curl -sX"), directory)

    def shown(transcript):
        return re.sub(r"(?m)^\$ .+\n", "", transcript)

    def leaders():
        return list(dict.fromkeys(re.findall(r"worker (\d+) polls for orders", server.log())))

    def standbys():
        return json.loads(run_shell("coord election ls -d shared -o json", directory))[0]["candidates"]

    with Server(directory, *SERVE.split(), "--bind", address, cwd=directory) as server:
        (first,) = until(leaders, "a worker polls")
        until(lambda: len(standbys()) == 2, "the other workers campaign")
        assert output(requests) == shown(requests)
        with coord.open(data_dir=directory / "shared", registry=None) as here, here.lock("customer/ada"):
            run_shell(f"curl -sX POST http://{address}/charge/ada > /dev/null 2>&1 &", directory)
            until(lambda: here.lock("customer/ada").describe().waiting, "the request waits for the lock")
        until(lambda: output(metrics) == shown(metrics), "the metrics that the README shows", interval=0.2)
        assert "<html" in fetch(re.search(r"status page at <(.+?)>", readme)[1])
        assert leaders() == [first]
        assert not without_load_warnings(re.sub(r"(?m)^(\[.+\] \[INFO\] |worker \d+ polls).+\n", "", server.log()))

        os.kill(int(first), signal.SIGKILL)
        until(lambda: len(leaders()) == 2, "another worker polls")
        assert server.stop() == 0


def test_the_commands_for_prometheus_and_grafana(tmp_path):
    run_shell(blocks(README, "sh")[3], tmp_path)
    assert "alert: CoordProblem" in (tmp_path / "coord-rules.yml").read_text()
    assert json.loads((tmp_path / "coord-dashboard.json").read_text())["panels"]
