"""Connects the read-only commands, which also work while the member is stopped."""

from __future__ import annotations

import argparse

from coord._backends.control.client import ControlClient, Unreachable
from coord.cli.control import client_of, data_dir_of
from coord.cli.output import complain


def reader_of(args: argparse.Namespace) -> ControlClient:
    """Connect like `client_of`. If the member is not running, read its data directory instead and print a warning."""
    try:
        return client_of(args)
    except Unreachable:
        from coord.cli.stopped import StoredClient, read_directory  # loads most of the library

        path = data_dir_of(args)
        if path is None or (stored := read_directory(path)) is None:
            raise
    complain(stored.warning())
    return StoredClient(stored)
