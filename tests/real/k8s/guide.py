"""The files and commands that the Kubernetes guide and the deployment guide show."""

from __future__ import annotations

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
STATEFULSET_MODULE, STATEFULSET_MANIFEST = blocks(read("deploy"))[0], blocks(read("deploy"), "yaml")[0]
#: The period of the application's schedule, in seconds.
REPORT_SECONDS = 5
