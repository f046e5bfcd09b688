"""Connects the read-only commands, which also work while the member is stopped."""

from __future__ import annotations

import argparse
from contextlib import ExitStack

from coord._backends.control.client import ControlClient, Unreachable
from coord._client.moved import closed_warning
from coord.cli.control import client_of, data_dir_of
from coord.cli.output import complain


def reader_of(args: argparse.Namespace) -> ControlClient:
    """Connect like `client_of`, or read the data directory of a stopped member. Warn if the data may be outdated."""
    try:
        client = client_of(args)
    except Unreachable:
        from coord.cli.stopped import StoredClient, read_directory  # loads most of the library

        path = data_dir_of(args)
        if path is None or (stored := read_directory(path)) is None:
            raise
        to = stored.coordinator.machine.move.destination
        complain(closed_warning(to) if to else stored.warning())
        return StoredClient(stored)
    with ExitStack() as on_error:
        on_error.callback(client.close)
        if to := client.moved_to(getattr(args, "timeout", 10.0)):
            complain(closed_warning(to))
        on_error.pop_all()
    return client
