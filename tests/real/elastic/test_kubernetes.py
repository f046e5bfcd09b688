"""The files of the Kubernetes guide fit together, and survive one roll-out. `python tests kubernetes` runs ten."""

from __future__ import annotations

import os
import re
import tempfile
from pathlib import Path

import pytest

from support.pages import blocks, read

pytest.importorskip("yaml")

from elastic import kubernetes
from elastic.kubernetes import BUDGET, CONTAINER, DEPLOYMENT, EXAMPLE, HEADLESS, POD, WEB


def test_the_page_shows_the_files_that_are_tested() -> None:
    page = read("kubernetes")
    assert blocks(page) == [(EXAMPLE / name).read_text() for name in ("coordination.py", "app.py")]
    assert blocks(page, "yaml") == [(EXAMPLE / "orders.yaml").read_text()]


def test_the_manifests_match_the_application_and_the_harness() -> None:
    module = (EXAMPLE / "coordination.py").read_text()
    labels = DEPLOYMENT["spec"]["template"]["metadata"]["labels"]
    assert labels == HEADLESS["spec"]["selector"] == WEB["spec"]["selector"]
    assert labels == DEPLOYMENT["spec"]["selector"]["matchLabels"] == BUDGET["spec"]["selector"]["matchLabels"]
    assert HEADLESS["spec"]["clusterIP"] == "None" and HEADLESS["spec"]["publishNotReadyAddresses"]
    assert DEPLOYMENT["spec"]["strategy"]["rollingUpdate"] == {"maxSurge": 1, "maxUnavailable": 0}
    assert CONTAINER["readinessProbe"]["httpGet"]["path"] == "/readyz"
    variables = {each["name"]: each.get("value") for each in CONTAINER["env"]}
    assert variables.keys() == set(re.findall(r'os\.environ\["(\w+)"\]', module))
    (mount,), (volume,) = CONTAINER["volumeMounts"], POD["volumes"]
    assert mount["name"] == volume["name"] and os.path.dirname(variables["STATE_DIRECTORY"]) == mount["mountPath"]
    assert f'schedule("report", {kubernetes.REPORT_SECONDS})' in (EXAMPLE / "app.py").read_text()


@pytest.mark.slow
def test_a_roll_out_under_writes_locks_and_a_schedule() -> None:
    pytest.importorskip("flask")
    pytest.importorskip("gunicorn")
    if not kubernetes.supported():
        pytest.skip("needs root, dnsmasq, iproute2 and util-linux")
    # A short path, for Unix sockets.
    with tempfile.TemporaryDirectory(prefix="coord") as directory:
        results = kubernetes.run_isolated(Path(directory), roll_outs=1)
    print(results)
    assert results["writes"] and results["holds"] and results["scheduled runs"]
