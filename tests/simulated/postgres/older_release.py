"""Runs the real engine of release 0.4.0 in the simulation, from a copy of its package under another name."""

from __future__ import annotations

import re
import sys
import tempfile
from functools import cache
from importlib import import_module
from pathlib import Path
from typing import Any
from unittest import mock

from coord._backends.postgres.link import Fetch, Read
from simulated.postgres.memory_database import MemoryLink
from support.releases import RELEASE_0_4, unpack

_PACKAGE = "coord_0_4"


def older(module: str) -> Any:
    """Return the module of 0.4.0 whose name in `coord` is `module`. The engine must import that module."""
    _load()
    return sys.modules[f"{_PACKAGE}.{module}"]


@cache
def _load() -> None:
    with tempfile.TemporaryDirectory() as parent:
        directory = unpack(RELEASE_0_4, Path(parent))
        for path in directory.rglob("*.py"):
            path.write_text(re.sub(r"\b(from|import) coord\b", rf"\1 {_PACKAGE}", path.read_text()))
        (directory / "coord" / "__init__.py").write_text("")  # it would load the whole library
        (directory / "coord").rename(directory / _PACKAGE)
        with mock.patch.object(sys, "path", [str(directory), *sys.path]):
            import_module(f"{_PACKAGE}._backends.postgres.engine")


class OlderLink(MemoryLink):
    """Converts between the two releases' classes of requests and responses."""

    def send(self, request: Any) -> None:
        kind = Fetch if type(request).__name__ == "Fetch" else Read
        super().send(kind(**request._asdict()))

    def take(self) -> Any:
        if (response := super().take()) is None:
            return None
        kind = getattr(older("_backends.postgres.link"), type(response).__name__)
        return kind(*(getattr(response, field) for field in kind._fields))
