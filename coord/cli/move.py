"""`coord move`: takes a group to etcd, or undoes a move that is not complete.

The steps: claim the place in etcd, close the group, wait, copy, raise the epoch, hand over, open the place. A mover
keeps nothing of its own, and each step requires the attempt in which it began. Between a move and its undo the group's
log decides until the hand-over, so that no etcd is needed to go back; from then on the claim in etcd decides.

What must not live here: what a closed group does (`coord.machine.move`), requests to etcd (`coord.cli.move_target`).
"""

from __future__ import annotations

import argparse
import time
from contextlib import closing
from typing import TYPE_CHECKING

from coord.cli.control import add_node_arguments, add_timeout, client_of, seconds
from coord.cli.output import complain, print_json, printable
from coord.control.errors import OK, TIMEOUT, USAGE, CommandError, exit_code
from coord.errors import CoordError
from coord.machine.commands import CLOSED, HANDED_OVER, OPEN
from coord.machine.move import Progress
from coord.runtime.extras import loading_etcd
from coord.system.clock import clock

if TYPE_CHECKING:
    from coord.cli.move_target import Claim, Key, Target

#: Between two looks at the holds that are left.
_LOOK_SECONDS = 0.5
#: For all keys to come from the member, which has them in memory by then.
_KEYS_SECONDS = 600.0


def add_parser(subparsers: argparse._SubParsersAction[argparse.ArgumentParser]) -> None:
    parser = subparsers.add_parser(
        "move",
        help="close the group and take its keys to an etcd cluster",
        description="Close the group to writes and grants, wait until its holds have ended, and copy its keys to etcd. "
        "A move that was cut off can be repeated, or undone.",
    )
    parser.add_argument("--to", metavar="ADDRESS", help="etcd://HOST:PORT,...; callers are told it, without the login")
    parser.add_argument("--undo", action="store_true", help="open the group again, unless the move is complete")
    parser.add_argument("--without-registers", action="store_true", help="leave registers and decisions behind")
    parser.add_argument(
        "--wait", type=seconds, default=300.0, metavar="SECONDS", help="how long holds may take to end; default: 300"
    )
    add_timeout(parser)
    add_node_arguments(parser)
    parser.set_defaults(func=run)


def run(args: argparse.Namespace) -> int:
    if not (args.to or args.undo):
        raise CommandError("give --to etcd://HOST:PORT,... or --undo", USAGE)
    mover = _Mover(args)
    to = None
    if args.undo:
        mover.undo()
    else:
        to = mover.move()
    if args.output == "json":
        print_json({"group": mover.group, "to": to})
    else:
        print(f"group {mover.group!r} " + (f"has moved to {printable(to)}" if to else "is open"))
    return OK


class _Mover:
    """Connects anew for each step, as a member ends a connection that is silent during a long copy."""

    def __init__(self, args: argparse.Namespace) -> None:
        self._args = args
        self._seen = self._ask()
        self._attempt = self._seen.attempt
        with client_of(args) as client:
            status = client.call("status")
        self.group: str = status["group"]
        self._source: str = status["cluster_id"]

    def move(self) -> str:
        """Returns the address that callers are told."""
        with closing(self._target()) as target:
            if self._seen.stage == OPEN:
                self._close(target)
            claim = target.find(self._seen.claim)
            self._check_attempt(claim)
            if self._seen.stage == CLOSED:
                self._hand_over(target, claim)
            if self._seen.stage == HANDED_OVER and self._seen.attempt == self._attempt:
                target.open(claim)
            claim = target.find(claim.id)
            self._check_attempt(claim)
            if not claim.opened:
                raise CommandError("somebody has written the claim in etcd; the move is not complete; repeat it")
        return self._seen.to

    def _close(self, target: Target) -> None:
        self._check_registers()
        # Before the close: from then on callers come to etcd, while others still hold locks here.
        claim = target.claim(self._source, self._attempt)
        self._check_attempt(claim)
        if claim.opened and self._ask().stage == OPEN:
            raise CommandError(f"{target.address} has data from a copy of this group; nothing was changed")
        self._step(CLOSED, target.address, claim.id)
        self._check_attempt(claim)

    def _hand_over(self, target: Target, claim: Claim) -> None:
        try:
            self._await_holds()
            if (self._seen.attempt, self._seen.stage) != (self._attempt, CLOSED):
                return
            self._check_registers()
            if target.copy(claim, self._keys()):
                target.raise_epoch(self._seen.epoch)
                self._step(HANDED_OVER, self._seen.to, claim.id)
        except (CommandError, CoordError) as error:
            code = error.code if isinstance(error, CommandError) else exit_code(error)
            raise CommandError(f"{error}. The group stays closed: repeat the move, or --undo it", code) from error

    def _await_holds(self) -> None:
        deadline, said = clock() + self._args.wait, ""
        while self._seen.attempt == self._attempt and (awaited := _awaited(self._seen)):
            if clock() >= deadline:
                raise CommandError(f"left after {self._args.wait:g} s: {awaited}", TIMEOUT)
            if awaited != said:
                complain(f"the group is closed; waiting for {(said := awaited)}")
            time.sleep(_LOOK_SECONDS)
            self._seen = self._ask()

    def _keys(self) -> list[Key]:
        # The group's time was read before this clock, so no key ends early.
        now, then, timeout = clock(), self._seen.time, self._args.timeout
        with client_of(self._args) as client:
            rows = client.stream("move_keys", patience=timeout + _KEYS_SECONDS, timeout=timeout)
            return [(key, value, now + (end - then) / 1e9 if end else None) for key, value, end in rows]

    def undo(self) -> None:
        while self._seen.attempt == self._attempt:
            if self._seen.stage == HANDED_OVER:
                with closing(self._target()) as target:
                    if target.begin_anew(target.find(self._seen.claim), self._source, self._attempt + 1).opened:
                        raise CommandError(f"the move is complete, and cannot be undone; use {target.address}")
            # Also if it is open: a mover may be about to close it.
            self._step(OPEN)
        if self._seen.stage != OPEN:
            raise CommandError("the move was undone, but another one has closed the group since; look who runs it")
        if self._args.to or self._seen.to:
            self._delete_copy()

    def _delete_copy(self) -> None:
        try:
            with closing(self._target()) as target:
                claim = target.read_claim()
                if claim is not None and (claim.id == self._seen.claim or claim.source == self._source):
                    target.begin_anew(claim, self._source, self._attempt + 1)
        except (CommandError, CoordError) as error:
            complain(f"copied keys may be left in etcd, until the next move or --undo with --to: {error}")

    def _check_attempt(self, claim: Claim) -> None:
        if self._seen.attempt != self._attempt:
            raise CommandError("the move was undone meanwhile; repeat it if it is still wanted")
        if claim.attempt != self._attempt:
            raise CommandError("the move was undone in etcd; run coord move --undo, then move again if that is wanted")

    def _check_registers(self) -> None:
        if self._seen.roster_epoch and not self._args.without_registers:
            raise CommandError(
                "the group has used registers or decisions, which do not move; --without-registers leaves them behind"
            )

    def _step(self, after: str, to: str = "", claim: str = "") -> None:
        """Go on from the stage that was last seen, unless somebody else has."""
        self._seen = self._ask(self._attempt, self._seen.stage, after, to, claim)

    def _ask(self, *step: int | str) -> Progress:
        with client_of(self._args) as client:
            return Progress(*client.call("move", self._args.timeout, step=step))

    def _target(self) -> Target:
        # Imported here because it needs the etcd extra, which other commands must work without.
        with loading_etcd():
            from coord.cli.move_target import Target

        return Target(self._args.to or self._seen.to, self.group, self._args.timeout)


def _awaited(seen: Progress) -> str:
    counts = (seen.locks, "locks and elections (coord lock ls)"), (seen.transactions, "transactions (coord txn ls)")
    return " and ".join(f"{count} of its {what}" for count, what in counts if count)
