"""The notation of traces has words for all that a member can say or do."""

from __future__ import annotations

from typing import get_args

from coord.raft import describe
from coord.raft.messages import AnyMessage, Command


def test_every_message_and_command_has_a_notation() -> None:
    assert set(describe._MESSAGES) == set(get_args(AnyMessage))
    assert set(describe._COMMANDS) == set(get_args(Command))
