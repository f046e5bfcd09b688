"""`coord register get`, `set`, `ls` and `forget`: read, write and list registers, and delete decisions."""

import argparse

from coord._backends.control.errors import FAILED, OK, CommandError
from coord.cli.flags import add_node_arguments, add_timeout
from coord.cli.output import print_json, printable, report
from coord.cli.subparsers import Subparsers
lazy from coord._backends.control.client import MARGIN_SECONDS
lazy from coord.cli.connection.selection import selected
lazy from coord.cli.data.config import print_entry, replacement, value_of, warn_about_string


def add_parser(subparsers: Subparsers) -> None:
    parser = subparsers.add_parser("register", help="read, set or list registers, or delete a decision")
    commands = parser.add_subparsers(title="commands", metavar="COMMAND", required=True)

    getting = commands.add_parser("get", help="print a register's value; exits with 1 if the register is unset")
    getting.add_argument("key", metavar="NAME")
    getting.add_argument("--json", action="store_true", help="print the value as JSON")

    setting = commands.add_parser("set", help="set a register and print its new version")
    setting.add_argument("key", metavar="NAME")
    setting.add_argument("value", metavar="VALUE", help="a string, or JSON if --json is set; pass - to read from stdin")
    setting.add_argument("--json", action="store_true", help="parse the value as JSON")
    setting.add_argument(
        "--if-version", type=int, metavar="N", help="write only if the register is at version N; 0 means it is unset"
    )

    listing = commands.add_parser("ls", help="list the registers")
    listing.add_argument("prefix", metavar="PREFIX", nargs="?", default="")
    listing.add_argument("--decisions", action="store_true", help="list decisions instead of registers")

    forgetting = commands.add_parser("forget", help="delete a decision; exits with 1 if the decision does not exist")
    forgetting.add_argument("key", metavar="NAME")

    for parser, func in ((getting, get), (setting, put), (listing, ls), (forgetting, forget)):
        add_timeout(parser)
        add_node_arguments(parser)
        parser.set_defaults(func=func)


def get(args: argparse.Namespace) -> int:
    with selected(args).connect() as client:
        return print_entry(args, client.call("register_get", args.timeout, name=args.key))


def put(args: argparse.Namespace) -> int:
    value = value_of(args)
    with selected(args).connect() as client:
        old = None if args.json else client.call("register_get", args.timeout, name=args.key)
        if args.if_version in (None, 0 if old is None else old["version"]):
            value = replacement(args, value, old)
        version = client.call("register_set", args.timeout, name=args.key, value=value, version=args.if_version)
    warn_about_string(args, value)
    print_json({"name": args.key, "version": version} if args.output == "json" else version)
    return OK


def ls(args: argparse.Namespace) -> int:
    with selected(args).connect() as client:
        arguments = {"prefix": args.prefix, "decisions": args.decisions, "timeout": args.timeout}
        names = client.rows("registers", reply_timeout=args.timeout + MARGIN_SECONDS, **arguments)
    return report(args, names, map(printable, names))


def forget(args: argparse.Namespace) -> int:
    with selected(args).connect() as client:
        existed = client.call("forget", args.timeout, name=args.key)
    if args.output == "json":
        print_json({"name": args.key, "forgotten": existed})
    if not existed:
        raise CommandError(
            f"Decision {args.key!r} does not exist. To list the decisions, run `coord register ls --decisions`.", FAILED
        )
    return OK
