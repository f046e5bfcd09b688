"""`coord delete --prefix`: deletes any number of keys, in as many transactions as they need."""

import argparse
from collections.abc import Iterator, Mapping, Sequence

from coord._backends.control.client import ControlClient
from coord._backends.control.errors import USAGE, CommandError
from coord._consensus.names import OWN_PREFIX
from coord._features.config.own_keys import omitted_under
from coord.cli.connection.selection import selected
from coord.cli.data.reading import confirm
from coord.cli.output import complain, printable, report


def delete_prefix(args: argparse.Namespace) -> int:
    prefix, group = args.key, selected(args)
    _check(args)
    with group.connect_existing() if group.store else group.connect_or_start() as client:
        if not group.store:
            confirm(args, client, prefix, args.timeout, "Nothing was deleted.")
        # The keys are listed only once, so that the command ends even if the application keeps adding keys.
        keys = client.rows("ls", prefix=prefix)
        _delete_all(args, client, keys)
    if not keys and "*" in prefix:
        complain("The prefix is not a pattern, so its * matches only a literal *.")
    line = f"deleted {len(keys)} {'key' if len(keys) == 1 else 'keys'} with the prefix {prefix!r}"
    return report(args, {"prefix": prefix, "deleted": len(keys)}, [printable(line)])


def _check(args: argparse.Namespace) -> None:
    if args.previous or args.if_revision is not None:
        failure, remedy = "--previous and --if-revision apply to one key, not to --prefix", "Remove one of the options"
    elif not args.key:  # usually an unset shell variable
        failure, remedy = "An empty prefix would delete every key", "Pass a prefix, such as cache/"
    elif args.key.endswith("*"):
        failure, remedy = f"The prefix {args.key!r} ends with *, but a prefix is not a pattern", "Remove the *"
    elif omitted_under(args.key):
        failure = f"The prefix {args.key!r} also covers coord's own keys under {OWN_PREFIX!r}"
        remedy = "Pass a longer prefix"
    else:
        return
    raise CommandError(f"{failure}. Nothing was deleted. {remedy}.", USAGE)


def _delete_all(args: argparse.Namespace, client: ControlClient, keys: Sequence[str]) -> None:
    deleted = 0
    for batch in _batches(keys, client.call("write_limits", args.timeout)):
        try:
            client.call("delete_keys", args.timeout, keys=batch)
        except CommandError as error:
            if not deleted:
                raise
            raise CommandError(
                f"A batch failed ({error}). Earlier batches have deleted {deleted} of {len(keys)} keys. Remove the "
                "cause, and run the command again.",
                error.code,
                error.kind,
            ) from error
        deleted += len(batch)


def _batches(keys: Sequence[str], limits: Mapping[str, float]) -> Iterator[list[str]]:
    """Split `keys` into transactions."""
    batch: list[str] = []
    size = 0
    for key in keys:
        length = len(key.encode())
        if batch and (len(batch) == limits["operations"] or size + length > limits["transaction_bytes"]):
            yield batch
            batch, size = [], 0
        batch.append(key)
        size += length
    if batch:
        yield batch
