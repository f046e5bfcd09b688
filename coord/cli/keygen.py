"""`coord keygen`: generates a CURVE key for one process or for a whole group."""

from __future__ import annotations

import argparse

from coord._backends.control.errors import FAILED, OK
from coord._consensus.security.keys import generate
from coord.cli.output import complain
from coord.cli.subparsers import Subparsers


def add_parser(subparsers: Subparsers) -> None:
    parser = subparsers.add_parser(
        "keygen",
        help="generate a key for encryption and authentication",
        description="Write a new secret key to a file that only you can read, and print its public key. Either copy "
        "the file to all processes of a group, or give each process its own key and list the public keys in the "
        "--allowed file, one per line: 'member NAME KEY' or 'client NAME KEY'.",
    )
    parser.add_argument("path", metavar="FILE", help="file for the secret key; it must not exist yet")
    parser.set_defaults(func=keygen)


def keygen(args: argparse.Namespace) -> int:
    try:
        public = generate(args.path)
    except FileExistsError:
        complain(f"{args.path} already exists and may be the only copy of a key. Choose another file name.")
        return FAILED
    except OSError as error:
        complain(f"{args.path} cannot be written: {error.strerror}")
        return FAILED
    print(public)
    return OK
