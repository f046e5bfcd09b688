"""One minute of the campaign. `python tests deployed` runs it for longer."""

from __future__ import annotations

from pathlib import Path

import pytest

from campaigns.deployed.campaign import run
from campaigns.faults.network import namespaces_allowed


def test_a_deployment_survives_every_kind_of_fault(tmp_path: Path) -> None:
    if not namespaces_allowed():
        pytest.skip("network namespaces need root, iproute2 and util-linux")
    print(run(tmp_path, seed=1, seconds=60.0))
