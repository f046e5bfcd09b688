"""When a command warns that its member's data may be outdated."""

from argparse import Namespace
from unittest import mock

import pytest

from coord._backends.control.client import ControlClient
from coord._backends.control.errors import CommandError
from coord.cli.connection.selection import Selection

HEALTHY = {"has_joined": True, "is_spare": False, "is_outdated": False, "lacks_majority": False}


@pytest.mark.parametrize(
    ("facts", "warns"),
    [
        (HEALTHY, False),
        (HEALTHY | {"is_outdated": True}, True),
        (HEALTHY | {"lacks_majority": True}, True),
        (HEALTHY | {"is_outdated": True, "has_joined": False}, False),
        (HEALTHY | {"is_outdated": True, "is_spare": True}, False),
        (None, False),
        (CommandError("timed out"), False),
    ],
    ids=["healthy", "behind", "partitioned", "joining", "spare", "no facts", "no answer"],
)
def test_a_read_warns_about_outdated_data(facts, warns, capsys):
    client = mock.Mock(spec=ControlClient)
    client.call.side_effect = [{}, facts]
    selection = Selection(Namespace(data_dir=None, endpoints="ipc:///unused"))
    selection.connect = lambda writes: client
    assert selection.read() is client
    assert ("may be outdated" in capsys.readouterr().err) == warns
