"""The type of the result of `add_subparsers`, for which argparse has no public name."""

from __future__ import annotations

import argparse
from typing import Any, Protocol


class Subparsers(Protocol):
    def add_parser(self, name: str, **kwargs: Any) -> argparse.ArgumentParser: ...
