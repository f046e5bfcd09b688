"""The files of the Kubernetes guide are consistent. `python tests kubernetes` runs them on a real cluster."""

import os
import re

import pytest

pytest.importorskip("yaml")

from coord._process import stop_limits
from real.k8s import guide, isolation
from real.k8s.guide import BUDGET, CONTAINER, DEPLOYMENT, EXAMPLE, HEADLESS, POD, REPORT_SECONDS, WEB, variables_of
from support.pages import PAGES, inline


def test_the_manifests_match_the_application_and_the_harness() -> None:
    selector = DEPLOYMENT["spec"]["selector"]["matchLabels"]
    assert selector == WEB["spec"]["selector"] == BUDGET["spec"]["selector"]["matchLabels"]
    assert DEPLOYMENT["spec"]["template"]["metadata"]["labels"] == selector | HEADLESS["spec"]["selector"]
    assert HEADLESS["spec"]["clusterIP"] == "None" and HEADLESS["spec"]["publishNotReadyAddresses"]
    assert DEPLOYMENT["spec"]["strategy"]["rollingUpdate"] == {"maxSurge": 1, "maxUnavailable": 0}
    variables, (port,) = variables_of(CONTAINER), HEADLESS["spec"]["ports"]
    assert variables["COORD_SEEDS"] == f"dns+tcp://{HEADLESS['metadata']['name']}:{port['port']}"
    for probe in ("startupProbe", "livenessProbe"):
        assert variables["COORD_METRICS"] == f"0.0.0.0:{CONTAINER[probe]['httpGet']['port']}"
    (mount,), (volume,) = CONTAINER["volumeMounts"], POD["volumes"]
    assert mount["name"] == volume["name"] and os.path.dirname(variables["COORD_DATA_DIR"]) == mount["mountPath"]
    assert f'schedule("report", {REPORT_SECONDS})' in (EXAMPLE / "app.py").read_text()


def test_the_manifests_of_the_statefulset_are_consistent() -> None:
    pods, service, container = guide.STATEFULSET, guide.STATEFUL_SERVICE, guide.STATEFUL_CONTAINER
    variables = variables_of(container)
    assert container["image"] == guide.IMAGE
    assert variables["COORD_PEERS"] == f"{pods['metadata']['name']}-{{0..2}}.{service['metadata']['name']}:7400"
    assert {"name": "COORD_NAME", "valueFrom": {"fieldRef": {"fieldPath": "metadata.name"}}} in container["env"]
    assert os.path.dirname(variables["COORD_DATA_DIR"]) == container["volumeMounts"][0]["mountPath"]
    labels = pods["spec"]["template"]["metadata"]["labels"]
    assert labels == service["spec"]["selector"] == guide.STATEFUL_BUDGET["spec"]["selector"]["matchLabels"]
    assert pods["spec"]["podManagementPolicy"] == "Parallel"


def test_the_kubectl_commands_name_the_objects_of_the_manifests() -> None:
    for page, container in ("kubernetes", CONTAINER), ("fixed-machines", guide.STATEFUL_CONTAINER):
        ((name, key),) = re.findall(r"generic (\S+) --from-literal=(\w+)=", inline(page, "kubectl create secret"))
        assert {"name": "COORD_SECRET", "valueFrom": {"secretKeyRef": {"name": name, "key": key}}} in container["env"]
    assert (EXAMPLE / inline("kubernetes", "kubectl apply").split()[-1]).is_file()
    assert inline("kubernetes", "kubectl rollout").endswith(f" deployment/{DEPLOYMENT['metadata']['name']}")
    assert inline("kubernetes", "kubectl exec").split()[2] == f"service/{HEADLESS['metadata']['name']}"
    assert inline("kubernetes", "coord-group") in HEADLESS["spec"]["selector"]


def test_nothing_kills_a_worker_before_it_has_left_the_group() -> None:
    (graceful,) = map(int, re.findall(r"--graceful-timeout=(\d+)", " ".join(CONTAINER["command"])))
    assert graceful > max(stop_limits.GRACE_SECONDS + stop_limits.CLOSE_SECONDS, stop_limits.LEAVE_SECONDS)
    assert POD["terminationGracePeriodSeconds"] > CONTAINER["lifecycle"]["preStop"]["sleep"]["seconds"] + graceful


def test_dns_does_not_list_the_pods_of_a_release_without_coord() -> None:
    assert HEADLESS["spec"]["selector"].keys() - DEPLOYMENT["spec"]["selector"]["matchLabels"].keys()


def test_only_the_startup_probe_depends_on_the_group() -> None:
    for container in (CONTAINER, guide.STATEFUL_CONTAINER):
        assert [name for name, value in container.items() if "/readyz" in str(value)] == ["startupProbe"]
        assert container["resources"]["requests"]["cpu"]


def test_no_printed_recipe_recovers_automatically() -> None:
    """A recovery loses acknowledged writes."""
    recipes = [block for page in PAGES.values() for block in page.read_text(encoding="utf-8").split("```")[1::2]]
    for recipe in [*recipes, (EXAMPLE / "orders.yaml").read_text()]:
        assert not re.search(r"(?i)on.majority.lost\W+(value\W+)?recover", recipe), recipe


def test_the_harness_reports_a_changed_kernel_setting() -> None:
    with pytest.raises(AssertionError, match="kernel/panic: b'0' became b'10'"):
        isolation.check_unchanged({"kernel/panic": b"0", "other": 1}, {"kernel/panic": b"10", "other": 1})
