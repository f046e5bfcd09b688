"""The trace notation covers every message and command."""

from typing import get_args

from coord._consensus.raft.messages import Command
from coord._consensus.wire.peer_messages import AnyMessage
from coord.testing import describe


def test_every_message_and_command_has_a_notation() -> None:
    assert set(describe._MESSAGES) == set(get_args(AnyMessage))
    assert set(describe._COMMANDS) == set(get_args(Command))
