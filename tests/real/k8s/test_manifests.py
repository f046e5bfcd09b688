"""The files of the Kubernetes guide fit together. `python tests kubernetes` runs them on a real cluster."""

from __future__ import annotations

import os
import re

import pytest

pytest.importorskip("yaml")

import yaml

from k8s import isolation
from k8s.guide import BUDGET, CONTAINER, DEPLOYMENT, EXAMPLE, HEADLESS, POD, REPORT_SECONDS, STATEFULSET_MANIFEST, WEB


def test_the_manifests_match_the_application_and_the_harness() -> None:
    module = (EXAMPLE / "coordination.py").read_text()
    selector = DEPLOYMENT["spec"]["selector"]["matchLabels"]
    assert selector == WEB["spec"]["selector"] == BUDGET["spec"]["selector"]["matchLabels"]
    assert DEPLOYMENT["spec"]["template"]["metadata"]["labels"] == selector | HEADLESS["spec"]["selector"]
    assert HEADLESS["spec"]["clusterIP"] == "None" and HEADLESS["spec"]["publishNotReadyAddresses"]
    assert DEPLOYMENT["spec"]["strategy"]["rollingUpdate"] == {"maxSurge": 1, "maxUnavailable": 0}
    variables = {each["name"]: each.get("value") for each in CONTAINER["env"]}
    assert variables.keys() == set(re.findall(r'os\.environ\["(\w+)"\]', module))
    (mount,), (volume,) = CONTAINER["volumeMounts"], POD["volumes"]
    assert mount["name"] == volume["name"] and os.path.dirname(variables["STATE_DIRECTORY"]) == mount["mountPath"]
    assert f'schedule("report", {REPORT_SECONDS})' in (EXAMPLE / "app.py").read_text()


def test_dns_does_not_list_the_pods_of_a_release_without_coord() -> None:
    assert HEADLESS["spec"]["selector"].keys() - DEPLOYMENT["spec"]["selector"]["matchLabels"].keys()


def test_only_the_startup_probe_depends_on_the_group() -> None:
    (stateful,) = list(yaml.safe_load_all(STATEFULSET_MANIFEST))[1]["spec"]["template"]["spec"]["containers"]
    for container in (CONTAINER, stateful):
        assert [name for name, value in container.items() if "/readyz" in str(value)] == ["startupProbe"]
        assert container["resources"]["requests"]["cpu"]


def test_the_harness_reports_a_changed_kernel_setting() -> None:
    with pytest.raises(AssertionError, match="kernel/panic: b'0' became b'10'"):
        isolation.check_unchanged({"kernel/panic": b"0", "other": 1}, {"kernel/panic": b"10", "other": 1})
