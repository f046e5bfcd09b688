"""`coord shards ls`: lists the shard sets and their workers, or the owner of each item in a set.

It only reads config keys and locks, so the member need not know about shards, and may be stopped.
"""

import argparse
from typing import Any

from coord._backends.control.errors import FAILED, CommandError
from coord.cli.flags import add_node_arguments
from coord.cli.output import report, table
from coord.cli.subparsers import Subparsers
lazy from coord._backends.control.client import LIST_SECONDS, ControlClient
lazy from coord._consensus.machine.records import KeyRecord
lazy from coord._consensus.machine.values import encode_value
lazy from coord._consensus.names import shard_lock, shard_locks_prefix
lazy from coord._records import shard_layout
lazy from coord._records.shard_summary import ShardSummary, StoredSet, read_set, summarize_set
lazy from coord.cli.connection.selection import selected

_DESCRIPTION = """\
List the shard sets and the number of items that each worker owns, according to this member."""

_EPILOG = """\
MOVING counts the items whose owner has been asked to stop, but has not released them yet.

With --endpoints, the client needs the permissions read=coord/shards/ and read=shard:, as well as read access to the
prefix of each shard set."""


def add_parser(subparsers: Subparsers) -> None:
    parser = subparsers.add_parser("shards", help="list the shard sets, or the owners of a set's items")
    commands = parser.add_subparsers(title="commands", metavar="COMMAND", required=True)
    parser = commands.add_parser(
        "ls",
        help="list all shard sets, or the items in one set",
        description=_DESCRIPTION,
        epilog=_EPILOG,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("name", metavar="NAME", nargs="?", help="list the items in this shard set")
    add_node_arguments(parser)
    parser.set_defaults(func=ls)


def ls(args: argparse.Namespace) -> int:
    return _list_sets(args) if args.name is None else _list_items(args)


def _list_sets(args: argparse.Namespace) -> int:
    with selected(args).read() as client:
        summaries = [_summarize(client, stored) for stored in _read_sets(client, shard_layout.KEYS)]
    header = ("NAME", "PREFIX", "ITEMS", "UNOWNED", "MOVING", "OWNERS")
    rows = [_set_row(one) for one in summaries]
    return report(
        args,
        [summary._asdict() for summary in summaries],
        table(header, rows, frozenset(("ITEMS", "UNOWNED", "MOVING"))),
    )


def _list_items(args: argparse.Namespace) -> int:
    with selected(args).read() as client:
        sets = _read_sets(client, shard_layout.key_prefix(args.name))
        if [stored.name for stored in sets] != [args.name]:
            raise CommandError(f"There is no shard set {args.name!r}. `coord shards ls` lists the sets.", FAILED)
        (stored,) = sets
        items = range(stored.layout) if isinstance(stored.layout, int) else client.rows("ls", prefix=stored.layout)
        holds = _holds(client, stored.name)
    entries = []
    for item in items:
        lock = shard_lock(stored.name, item)
        # A lock that is missing from the assignment plan may belong to an earlier layout.
        hold = holds.get(lock, {}) if lock in stored.assigned else {}
        fields = {field: hold.get(field) for field in ("owner", "token", "held_s")}
        entries.append({"item": item, **fields, "assigned": stored.assigned.get(lock)})
    header = ("ITEM", "OWNER", "TOKEN", "HELD", "MOVING TO")
    return report(args, entries, table(header, [_item_row(entry) for entry in entries], frozenset(("TOKEN", "HELD"))))


def _read_sets(client: ControlClient, prefix: str) -> list[StoredSet]:
    # The member sends only values. `read_set` expects a worker's key to be ephemeral, so use a placeholder session id.
    rows = [
        (key, KeyRecord(encode_value(value), 0, 0, 0, 1, 0, 0))
        for key, value in client.stream("items", reply_timeout=LIST_SECONDS, prefix=prefix)
    ]
    return [stored for name in shard_layout.names(key for key, _ in rows) if (stored := read_set(name, rows))]


def _summarize(client: ControlClient, stored: StoredSet) -> ShardSummary:
    holders = {lock: hold["owner"] for lock, hold in _holds(client, stored.name).items()}
    return summarize_set(stored, holders, lambda prefix: len(client.rows("ls", prefix=prefix)))


def _holds(client: ControlClient, name: str) -> dict[str, dict[str, Any]]:
    locks = client.rows("locks", prefix=shard_locks_prefix(name))
    return {lock["name"]: lock["holders"][0] for lock in locks if lock["holders"]}


def _set_row(summary: ShardSummary) -> list[str]:
    owners = ", ".join(f"{worker} ({items})" for worker, items in summary.owners.items())
    counts = summary.items, summary.unowned, summary.moving
    return [summary.name, summary.prefix or "-", *map(str, counts), owners or "-"]


def _item_row(entry: dict[str, Any]) -> list[str]:
    owner, assigned = entry["owner"], entry["assigned"]
    hold = ["-"] * 3 if owner is None else [owner, str(entry["token"]), f"{entry['held_s']:.1f}s"]
    return [str(entry["item"]), *hold, "-" if assigned in (None, owner) else assigned]
