"""`coord keygen`: generates a CURVE key for one process or for a whole group."""

import argparse
import os

from coord._backends.control.errors import FAILED, OK, USAGE, CommandError
from coord.cli.output import complain
from coord.cli.subparsers import Subparsers
lazy from coord._backends.settings import merge, read
lazy from coord._consensus.security.keys import generate


def add_parser(subparsers: Subparsers) -> None:
    parser = subparsers.add_parser(
        "keygen",
        help="generate a key for encryption and authentication",
        description="Write a new secret key to a file that only you can read, and print its public key. Either copy "
        "the file to all processes of a group, or give each process its own key and list the public keys in the "
        "--allowed file, one per line: 'member NAME KEY' or 'client NAME KEY'.",
    )
    choice = parser.add_mutually_exclusive_group(required=True)
    choice.add_argument("path", nargs="?", metavar="FILE", help="file for the secret key; it must not exist yet")
    choice.add_argument(
        "--public", action="store_true", help="only print the public key of the secret in COORD_KEY or COORD_SECRET"
    )
    parser.set_defaults(func=keygen)


def keygen(args: argparse.Namespace) -> int:
    if args.public:
        # Ignore COORD_ALLOWED, because the caller may be about to create that list.
        variables = {name: os.environ[name] for name in ("COORD_KEY", "COORD_SECRET") if name in os.environ}
        keys = merge(*read(variables, {}, None)).load_keys()
        if keys is None:
            raise CommandError("No key is set. Set COORD_SECRET to the secret, or COORD_KEY to its file.", USAGE)
        print(keys.public.hex())
        return OK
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
