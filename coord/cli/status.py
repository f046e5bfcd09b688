"""`coord status`: the group as one or more running nodes see it, once or over and over.

All nodes are asked at the same time, with one deadline. The others show what may have happened to a node that does not
answer. What must not live here: how nodes are asked (`coord.control.protocol`).
"""

from __future__ import annotations

import argparse
import math
import select
import sys
import time
from collections.abc import Sequence
from typing import Any

from coord.cli.control import add_node_arguments, addresses_of, seconds
from coord.cli.output import BOLD, GREEN, RED, YELLOW, Canvas, complain, print_json, printable, style, table
from coord.control.client import ControlClient
from coord.control.errors import OK, TIMEOUT, USAGE, CommandError
from coord.system.clock import clock
from coord.transports.address import Address

_HEADER = ("NAME", "ROLE", "TERM", "ALIVE", "MATCH", "LAG", "APPLIED", "HASH", "ADDRESS")
_NUMBERS = frozenset(("TERM", "MATCH", "LAG", "APPLIED"))
#: Shown in place of what the asked node cannot know.
UNKNOWN = "-"
#: A node that does not answer within this many seconds is overloaded.
_PATIENCE_SECONDS = 15.0
_INTERVAL_MIN_SECONDS = 0.1

Reply = dict[str, Any]


def add_parser(subparsers: argparse._SubParsersAction[argparse.ArgumentParser]) -> None:
    parser = subparsers.add_parser(
        "status",
        help="the group as one or more running nodes see it",
        description="One line for each member. A node knows term, applied index and state hash of itself alone: name "
        "several nodes to compare them. Match and lag only the leader knows.",
        epilog="exit code: 0 all nodes that were asked have answered, else 1, or 5 if one did not in time",
    )
    add_node_arguments(parser, several=True)
    parser.add_argument(
        "-w",
        "--watch",
        action="store_true",
        help="repeat until Ctrl-C, even if a node does not answer; a terminal is redrawn in place",
    )
    parser.add_argument(
        "--interval", type=_interval, default=1.0, metavar="SECONDS", help="with --watch: how often; default: 1"
    )
    parser.set_defaults(func=status)


def _interval(text: str) -> float:
    return max(_INTERVAL_MIN_SECONDS, seconds(text))


def status(args: argparse.Namespace) -> int:
    asked = [Asked(address) for address in addresses_of(args.data_dir or [], args.control or [])]
    ask(asked, clock() + _PATIENCE_SECONDS)
    problems = [each.problem for each in asked if each.problem is not None]
    if len(problems) == len(asked):
        raise problems[0]
    if args.watch:
        try:
            _watch(asked, args)
        except KeyboardInterrupt:
            return OK
    for problem in problems:
        complain(problem)
    _print([each.reply for each in asked if each.reply is not None], args.output)
    return problems[0].code if problems else OK


class Asked:
    """One node that is asked for its status again and again, without blocking."""

    def __init__(self, address: Address) -> None:
        self.reply: Reply | None = None
        #: Why there is no reply.
        self.problem: CommandError | None = None
        self._address = address
        self._client: ControlClient | None = None

    @property
    def owes(self) -> bool:
        """Whether it has not answered yet."""
        return self._client is not None

    def ask(self) -> None:
        """Ask the node, unless it still owes an answer. Each question has its own connection, as the node may have been
        restarted."""
        if self._client is None:
            try:
                self._client = ControlClient(self._address)
                self._client.begin("status")
            except CommandError as error:
                self._settle(None, error)

    def hear(self) -> None:
        """Take in what has arrived."""
        assert self._client is not None
        try:
            for _, reply in self._client.arrived():
                self._settle(reply, None)
        except CommandError as error:
            self._settle(None, error)

    def miss(self) -> None:
        """Record that the node did not answer in time. Its answer may still come."""
        self.reply = None
        self.problem = CommandError(f"the node at {self._address.text} does not answer; it may be overloaded", TIMEOUT)

    def fileno(self) -> int:
        assert self._client is not None
        return self._client.fileno()

    def _settle(self, reply: Reply | None, problem: CommandError | None) -> None:
        if self._client is not None:
            self._client.close()
        self._client, self.reply, self.problem = None, reply, problem


def ask(asked: Sequence[Asked], deadline: float) -> None:
    """Ask all nodes, and wait for their answers until `deadline` at the latest. CommandError if they are of different
    groups."""
    for each in asked:
        each.ask()
    while owing := [each for each in asked if each.owes]:
        ready, _, _ = select.select(owing, [], [], max(0.0, deadline - clock()))
        for each in ready:
            each.hear()
        if not ready:
            for each in owing:
                each.miss()
            break
    groups = {(each.reply["group"], each.reply["cluster_id"][:16]) for each in asked if each.reply is not None}
    if len(groups) > 1:
        raise CommandError(f"these nodes are not of one group: {', '.join(sorted(name for name, _ in groups))}", USAGE)


def _watch(asked: Sequence[Asked], args: argparse.Namespace) -> None:
    """Show the status until Ctrl-C. Nodes that do not answer are asked again, while the answers of the others are
    shown."""
    canvas = Canvas(sys.stdout)
    draws = canvas.live and args.output == "table"
    shown: list[str] = []
    silent: set[int] = set()
    try:
        while True:
            due = clock() + args.interval
            replies = [each.reply for each in asked if each.reply is not None]
            problems = {number: each.problem for number, each in enumerate(asked) if each.problem is not None}
            if draws:
                shown = _lines(replies) if replies else shown
                why = [style(f"{printable(str(problem))}; asked again", RED) for problem in problems.values()]
                canvas.draw([*shown, *why, "", f"every {args.interval:g} s until Ctrl-C"])
            else:
                for number in problems.keys() - silent:
                    complain(f"{problems[number]}; asked again")
                silent = set(problems)
                if replies:
                    _print(replies, args.output)
                    print(end="" if args.output == "json" else "\n", flush=True)
            time.sleep(max(0.0, due - clock()))
            ask(asked, clock() + args.interval)
    finally:
        if draws:
            canvas.finish()


def _print(replies: Sequence[Reply], form: str) -> None:
    if form == "json":
        for reply in replies:
            print_json(for_json(reply))
    else:
        for line in _lines(replies):
            print(line)


def _lines(replies: Sequence[Reply]) -> list[str]:
    # The node with the highest term knows the newest leader, and the leader knows most about the other members.
    best = max(replies, key=lambda reply: (reply["term"], reply["role"] == "leader"))
    quorum = "quorum yes" if best["quorum_ok"] else style("quorum NO", f"{BOLD};{RED}")
    own = {reply["name"]: reply for reply in replies}
    rows = [_row(member, best, own.get(member["name"])) for member in best["members"]]
    return [
        f"group {printable(best['group'])}  leader {best['leader'] or 'none'}  {quorum}  commit {best['commit_index']}",
        *table(_HEADER, rows, _NUMBERS, _colour_of),
        *(printable(f"{reply['name']}: {reply['waiting']}") for reply in replies if reply.get("waiting")),
    ]


def _colour_of(row: Sequence[str]) -> str:
    _, role, _, alive, *_ = row
    return RED if alive == "NO" else {"leader": f"{BOLD};{GREEN}", "candidate": YELLOW}.get(role, "")


def _row(member: dict[str, Any], seen_by: Reply, own: Reply | None) -> list[str]:
    """One member's row: what `seen_by` knows about it, and what it said itself if it was asked."""
    name = member["name"]
    leads = seen_by["role"] == "leader"
    role = UNKNOWN
    if own is not None:
        role = own["role"]
    elif name == seen_by["leader"]:
        role = "leader"
    elif seen_by["leader"] is not None:
        role = "follower" if member["voter"] else "learner"
    knows_life = leads or own is not None or name == seen_by["leader"]
    alive = "yes" if member["alive"] or own is not None else "NO"
    return [
        name,
        role,
        UNKNOWN if own is None else str(own["term"]),
        alive if knows_life else UNKNOWN,
        str(member["match_index"]) if leads else UNKNOWN,
        str(member["lag"]) if leads else UNKNOWN,
        UNKNOWN if own is None else str(own["applied_index"]),
        UNKNOWN if own is None else own["state_hash"],
        member["address"] or UNKNOWN,
    ]


def for_json(reply: Reply) -> Reply:
    """A status for JSON: values that are infinite, or that the node cannot know, become null."""
    rows = []
    for member in reply["members"]:
        hidden: tuple[str, ...] = ()
        if reply["role"] != "leader":
            hidden = ("match_index", "lag")
            if member["name"] not in (reply["name"], reply["leader"]):
                hidden += ("alive", "last_contact")
        rows.append(
            {
                key: None if key in hidden or (isinstance(value, float) and math.isinf(value)) else value
                for key, value in member.items()
            }
        )
    shown = {key: value for key, value in reply.items() if key != "operations"}
    return {**shown, "members": rows}
