"""Replaces the messages of coord's errors, to expose decisions that depend on their wording."""

import pytest

from coord._backends.control.protocol import BadControlFrame
from coord.errors import CoordError


def reword_errors(monkeypatch: pytest.MonkeyPatch) -> None:
    """Give the errors of this process the same message, except for those of transactions, which build their own."""
    for base in CoordError, BadControlFrame:
        monkeypatch.setattr(base, "__str__", lambda self: "reworded")
