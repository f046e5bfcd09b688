"""`coord status`: shows the group as seen by one or more running nodes, once or continuously.

All nodes are queried concurrently, with a shared deadline. If a node does not respond, the replies of the other nodes
still show its state.
"""

from __future__ import annotations

import argparse
import math
import select
import sys
import time
from collections.abc import Sequence
from typing import Any

from coord._backends.control.client import ControlClient
from coord._backends.control.errors import OK, TIMEOUT, USAGE, CommandError
from coord._backends.stores import store_of
from coord._platform.clock import clock
from coord.cli.control import add_node_arguments, addresses_of, client_settings, endpoints_of, seconds
from coord.cli.database import add_database_arguments, client_flags, database_of
from coord.cli.elections import election_lines
from coord.cli.output import BOLD, GREEN, RED, YELLOW, Canvas, complain, print_json, printable, style, table
from coord.cli.problems import PROBLEM_SECONDS, problem_lines
from coord.cli.store_status import show
from coord.cli.subparsers import Subparsers
from coord.transports.address import Address

_HEADER = ("NAME", "ROLE", "TERM", "ALIVE", "MATCH", "LAG", "APPLIED", "HASH", "ADDRESS")
_NUMBERS = frozenset(("TERM", "MATCH", "LAG", "APPLIED"))
#: Shown for values that the queried node cannot know.
UNKNOWN = "-"
#: A node that does not answer within this many seconds is overloaded.
_REPLY_SECONDS = 15.0
_INTERVAL_MIN_SECONDS = 0.1

Reply = dict[str, Any]


def add_parser(subparsers: Subparsers) -> None:
    parser = subparsers.add_parser(
        "status",
        help="show the status of the group",
        description="Print the group's problems, such as failing jobs, then one line per member and per election. "
        "A node knows only its own term, applied index and state hash, so "
        "select several nodes to compare them. Only the leader knows the match index and lag. For a group in "
        "PostgreSQL, print the sessions instead of the members. For etcd, print the revision instead.",
        epilog="exit codes: 0 all queried nodes responded, 1 a node was unreachable, 3 PostgreSQL is unavailable, "
        "5 a node timed out",
    )
    add_node_arguments(parser, several=True)
    add_database_arguments(parser)
    parser.add_argument(
        "-w",
        "--watch",
        action="store_true",
        help="refresh the status until Ctrl-C, even if a node is not responding; redraws in place on a terminal",
    )
    parser.add_argument(
        "--interval", type=_interval, default=1.0, metavar="SECONDS", help="refresh interval for --watch; default: 1"
    )
    parser.set_defaults(func=status)


def _interval(text: str) -> float:
    return max(_INTERVAL_MIN_SECONDS, seconds(text))


def status(args: argparse.Namespace) -> int:
    flags = client_flags(args)
    if (store := store_of(endpoints_of(flags))) is not None and store[0] == "etcd":
        from coord.cli import etcd_status  # loads the client

        return show(args, etcd_status.summaries(client_settings(flags)), etcd_status.lines)
    if (settings := database_of(args)) is not None:
        from coord.cli import database_status  # loads the state machine

        return show(args, database_status.summaries(settings), database_status.lines)
    pollers = [StatusPoller(address) for address in addresses_of(args.data_dir or [], args.control or [])]
    poll_all(pollers, clock() + _REPLY_SECONDS)
    problems = [each.problem for each in pollers if each.problem is not None]
    if len(problems) == len(pollers):
        raise problems[0]
    _add_problems(pollers, PROBLEM_SECONDS)
    if args.watch:
        try:
            _watch(pollers, args)
        except KeyboardInterrupt:
            return OK
    for problem in problems:
        complain(problem)
    _print([each.reply for each in pollers if each.reply is not None], args.output)
    return problems[0].code if problems else OK


class StatusPoller:
    """Polls one node for its status without blocking."""

    def __init__(self, address: Address) -> None:
        self.reply: Reply | None = None
        #: Why there is no reply.
        self.problem: CommandError | None = None
        self.address = address
        self._client: ControlClient | None = None

    @property
    def is_pending(self) -> bool:
        """Whether a request is in flight."""
        return self._client is not None

    def send_request(self) -> None:
        """Send a request unless one is in flight. Each request reconnects, because the node may have restarted."""
        if self._client is None:
            try:
                self._client = ControlClient(self.address)
                self._client.begin("status")
            except CommandError as error:
                self._settle(None, error)

    def receive(self) -> None:
        """Process the responses that have arrived."""
        assert self._client is not None
        try:
            for _, reply in self._client.arrived():
                self._settle(reply, None)
        except CommandError as error:
            self._settle(None, error)

    def time_out(self) -> None:
        """Record that the node did not respond in time. The response may still arrive."""
        self.reply = None
        self.problem = CommandError(f"the node at {self.address.text} is not responding; it may be overloaded", TIMEOUT)

    def fileno(self) -> int:
        assert self._client is not None
        return self._client.fileno()

    def _settle(self, reply: Reply | None, problem: CommandError | None) -> None:
        if self._client is not None:
            self._client.close()
        self._client, self.reply, self.problem = None, reply, problem


def poll_all(pollers: Sequence[StatusPoller], deadline: float) -> None:
    """Query all nodes, and wait for responses until `deadline`.

    Raises CommandError if the nodes belong to different groups.
    """
    for each in pollers:
        each.send_request()
    while pending := [each for each in pollers if each.is_pending]:
        ready, _, _ = select.select(pending, [], [], max(0.0, deadline - clock()))
        for each in ready:
            each.receive()
        if not ready:
            for each in pending:
                each.time_out()
            break
    groups = {(each.reply["group"], each.reply["cluster_id"][:16]) for each in pollers if each.reply is not None}
    if len(groups) > 1:
        raise CommandError(f"The nodes are in different groups: {', '.join(sorted(name for name, _ in groups))}", USAGE)


def _add_problems(pollers: Sequence[StatusPoller], timeout: float) -> None:
    """Add the group's problems to each reply, according to the best informed node. Older releases cannot list them."""
    replies = {each.address: each.reply for each in pollers if each.reply is not None and not each.reply.get("spare")}
    able = [address for address, reply in replies.items() if "problems" in reply.get("operations", ())]
    if not able:
        return
    best = max(able, key=lambda address: _rank(replies[address]))
    try:
        with ControlClient(best) as client:
            found = client.call("problems", timeout)
    except CommandError as error:
        problem = {"kind": "unreachable", "name": replies[best]["group"], "text": str(error)}
        found = {"problems": [problem], "problem_count": 1}
    for reply in replies.values():
        reply.update(found)


def _rank(reply: Reply) -> tuple[int, bool]:
    # The node with the highest term knows the newest leader, and the leader knows most about the other members.
    return reply["term"], reply["role"] == "leader"


def _watch(pollers: Sequence[StatusPoller], args: argparse.Namespace) -> None:
    """Show the status until Ctrl-C. Unresponsive nodes are retried while the other nodes' responses are shown."""
    canvas = Canvas(sys.stdout)
    draws = canvas.live and args.output == "table"
    shown: list[str] = []
    silent: set[int] = set()
    try:
        while True:
            due = clock() + args.interval
            replies = [each.reply for each in pollers if each.reply is not None]
            problems = {number: each.problem for number, each in enumerate(pollers) if each.problem is not None}
            if draws:
                shown = _lines(replies) if replies else shown
                why = [style(f"{printable(str(problem))} (retrying)", RED) for problem in problems.values()]
                canvas.draw([*shown, *why, "", f"every {args.interval:g} s until Ctrl-C"])
            else:
                for number in problems.keys() - silent:
                    complain(f"{problems[number]} (retrying)")
                silent = set(problems)
                if replies:
                    _print(replies, args.output)
                    print(end="" if args.output == "json" else "\n", flush=True)
            time.sleep(max(0.0, due - clock()))
            poll_all(pollers, clock() + args.interval)
            _add_problems(pollers, min(args.interval, PROBLEM_SECONDS))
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
    waiting = [printable(f"{reply['name']}: {reply['waiting']}") for reply in replies if reply.get("waiting")]
    if all(reply.get("spare") for reply in replies):
        return waiting
    best = max(replies, key=_rank)
    quorum = "quorum yes" if best["quorum_ok"] else style("quorum NO", f"{BOLD};{RED}")
    own = {reply["name"]: reply for reply in replies}
    rows = [_row(member, best, own.get(member["name"])) for member in best["members"]]
    return [
        *problem_lines(best),
        f"group {printable(best['group'])}  leader {best['leader'] or 'none'}  {quorum}  commit {best['commit_index']}",
        *table(_HEADER, rows, _NUMBERS, _colour_of),
        *waiting,
        *election_lines(best),
    ]


def _colour_of(row: Sequence[str]) -> str:
    _, role, _, alive, *_ = row
    return RED if alive == "NO" else {"leader": f"{BOLD};{GREEN}", "candidate": YELLOW}.get(role, "")


def _row(member: dict[str, Any], seen_by: Reply, own: Reply | None) -> list[str]:
    """Return the table row for one member.

    The row combines the queried node's view (`seen_by`) with the member's own reply, if there is one.
    """
    name = member["name"]
    leads = seen_by["role"] == "leader"
    role = UNKNOWN
    if own is not None:
        role = own["role"]
    elif name == seen_by["leader"]:
        role = "leader"
    elif seen_by["leader"] is not None:
        role = "follower" if member["voter"] else "learner"
    knows_liveness = leads or own is not None or name == seen_by["leader"]
    alive = "yes" if member["alive"] or own is not None else "NO"
    return [
        name,
        role,
        UNKNOWN if own is None else str(own["term"]),
        alive if knows_liveness else UNKNOWN,
        str(member["match_index"]) if leads else UNKNOWN,
        str(member["lag"]) if leads else UNKNOWN,
        UNKNOWN if own is None else str(own["applied_index"]),
        UNKNOWN if own is None else own["state_hash"],
        member["address"] or UNKNOWN,
    ]


def for_json(reply: Reply) -> Reply:
    """Prepare a status for JSON output. Values that are infinite or unknown to the node become null."""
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
