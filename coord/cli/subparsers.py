"""The type of the result of `add_subparsers`, for which argparse has no public name."""

import argparse
from typing import Any, Protocol


class Subparsers(Protocol):
    def add_parser(self, name: str, **kwargs: Any) -> argparse.ArgumentParser: ...
