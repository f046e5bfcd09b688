"""The files and commands that the Kubernetes guide and the deployment guide show."""

from typing import Any

import yaml

from support.checkout import ROOT
from support.pages import blocks, read

EXAMPLE = ROOT / "examples" / "kubernetes"
HEADLESS, WEB, DEPLOYMENT, BUDGET = yaml.safe_load_all((EXAMPLE / "orders.yaml").read_text())
POD = DEPLOYMENT["spec"]["template"]["spec"]
(CONTAINER,) = POD["containers"]
IMAGE = CONTAINER["image"]
#: The commands that create the key and apply `orders.yaml`.
DEPLOY_COMMANDS = blocks(read("kubernetes"), "sh")[0]
STATEFULSET_MANIFEST = blocks(read("fixed-machines"), "yaml")[0]
STATEFUL_SERVICE, STATEFULSET, STATEFUL_BUDGET = yaml.safe_load_all(STATEFULSET_MANIFEST)
(STATEFUL_CONTAINER,) = STATEFULSET["spec"]["template"]["spec"]["containers"]
#: The period of the application's schedule, in seconds.
REPORT_SECONDS = 5


def variables_of(container: dict[str, Any]) -> dict[str, Any]:
    """Return a container's variables. The value is None if Kubernetes supplies it."""
    return {each["name"]: each.get("value") for each in container["env"]}
