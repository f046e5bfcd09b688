"""The earlier releases, taken from git."""

from __future__ import annotations

from pathlib import Path

import pytest

from support.releases import unpack


@pytest.fixture(params=[pytest.param("c4cdd0d", marks=pytest.mark.slow), "ec146c5"])
def release(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Path:
    return unpack(request.param, tmp_path_factory.getbasetemp())
