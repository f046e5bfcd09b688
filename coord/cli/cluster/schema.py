"""`coord schema`: prints the SQL that prepares a PostgreSQL database."""

import argparse

from coord._backends.control.errors import OK, USAGE, CommandError
from coord.cli.subparsers import Subparsers
lazy from coord._backends.postgres.schema import install

#: PostgreSQL truncates longer names, so the privileges could go to another role.
_ROLE_BYTES_MAX = 63


def add_parser(subparsers: Subparsers) -> None:
    parser = subparsers.add_parser(
        "schema",
        help="print the SQL that creates coord's tables in PostgreSQL",
        description="Print the SQL that creates or upgrades the schema coord, for an administrator to run. You need it "
        "only if the application's role may not do so, or if the database publishes all tables. The SQL is idempotent. "
        "This command does not connect.",
    )
    parser.add_argument("--role", metavar="ROLE", help="also grant this role the privileges that coord needs")
    parser.add_argument(
        "--subscribers-ready",
        action="store_true",
        help="create the tables even if logical replication publishes them; first create them on each subscriber",
    )
    parser.set_defaults(func=schema)


def schema(args: argparse.Namespace) -> int:
    if args.role is not None and not 0 < len(args.role.encode()) <= _ROLE_BYTES_MAX:
        raise CommandError(f"--role must have 1 to {_ROLE_BYTES_MAX} bytes. Pass the application's role.", USAGE)
    print(install(args.role, subscribers_ready=args.subscribers_ready), end="")
    return OK
