"""`coord status` for a group in PostgreSQL. It reads the tables, and changes nothing."""

from __future__ import annotations

import argparse
import sys
import time
from collections.abc import Generator, Iterator
from contextlib import closing, suppress
from typing import TYPE_CHECKING, Any

from coord._backends.control.errors import OK, CommandError
from coord._backends.postgres.state import LogState
from coord._backends.settings import Settings
from coord._consensus.machine.cluster_clock import NANOSECONDS
from coord._consensus.wire.owner_names import shown
from coord.cli.database import no_group, open_database
from coord.cli.output import RED, YELLOW, Canvas, complain, print_json, printable, style, table
from coord.errors import CoordError

if TYPE_CHECKING:
    from coord._backends.postgres.direct import Database

Summary = dict[str, Any]


def status(args: argparse.Namespace, settings: Settings) -> int:
    summaries = _summaries(settings)
    with closing(summaries):
        first = next(summaries)
        if isinstance(first, Exception):
            raise first
        if not args.watch:
            _print(first, args.output)
            return OK
        with suppress(KeyboardInterrupt):
            _watch(first, summaries, args)
    return OK


def _summaries(settings: Settings) -> Generator[Summary | Exception, None, None]:
    """Yield the current summary, or the reason why there is none. Reconnects after an error."""
    while True:
        try:
            with closing(open_database(settings)) as database:
                state, is_intact = database.load()
                while state.last.position:
                    yield summarize(database, state, is_intact)
                    state, is_intact = database.load(state)
                raise CommandError(no_group(database))
        except (CoordError, CommandError) as error:
            yield error


def summarize(database: Database, state: LogState, is_intact: bool) -> Summary:
    """Describe a group that has rows. The result is also the JSON output."""
    machine = state.machine
    idle = max(0.0, database.facts()["time"] - state.last.wall / NANOSECONDS)
    sessions = [
        {
            "owner": shown(session.owner),
            "session": f"{id:016x}",
            "ttl": session.ttl / NANOSECONDS,
            "silent_s": idle + (machine.time - state.renewals[id].time) / NANOSECONDS,
        }
        for id, session in machine.sessions.items()
    ]
    return {
        "group": database.group,
        "database": database.address.shown,
        "epoch": machine.epoch,
        "applied_index": machine.applied_index,
        "state_hash": f"{machine.state_hash:016x}",
        "keys": len(machine.store),
        "idle_s": idle,
        "needs_epoch": not is_intact,
        "grants_delayed_s": machine.locks.gate.remaining(machine.time) / NANOSECONDS,
        "sessions": sorted(sessions, key=lambda row: (row["owner"], row["session"])),
    }


def notices(summary: Summary) -> list[str]:
    """Return the reasons why locks are not being granted."""
    if summary["needs_epoch"]:
        return [
            "The database was restarted, promoted or restored after the last write. The next process that connects "
            "ends all sessions, and delays lock grants until their leases have expired."
        ]
    if delay := summary["grants_delayed_s"]:
        return [f"Lock grants are delayed for up to {delay:.0f} s, until an earlier epoch's leases have expired."]
    return []


def _lines(summary: Summary) -> list[str]:
    rows = [
        [row["owner"], row["session"], f"{row['ttl']:g}s", f"{row['silent_s']:.1f}s", _state_of(row)]
        for row in summary["sessions"]
    ]
    header, numbers = ("OWNER", "SESSION", "TTL", "SILENT", "STATE"), frozenset(("TTL", "SILENT"))
    return [
        printable(
            f"group {summary['group']}  in {summary['database']}  index {summary['applied_index']}  "
            f"keys {summary['keys']}  last write {summary['idle_s']:.0f} s ago"
        ),
        *(table(header, rows, numbers, lambda row: RED * (row[-1] == "overdue")) if rows else ["no open sessions"]),
        *(style(notice, YELLOW) for notice in notices(summary)),
    ]


def _state_of(session: dict[str, Any]) -> str:
    return "overdue" if session["silent_s"] > session["ttl"] else "live"


def _print(summary: Summary, form: str) -> None:
    if form == "json":
        print_json(summary)
    else:
        print("\n".join(_lines(summary)), flush=True)


def _watch(latest: Summary | Exception, summaries: Iterator[Summary | Exception], args: argparse.Namespace) -> None:
    canvas, was_failing = Canvas(sys.stdout), False
    draws = canvas.live and args.output == "table"
    try:
        while True:
            if draws:
                lines = _lines(latest) if isinstance(latest, dict) else [style(printable(f"{latest} (retrying)"), RED)]
                canvas.draw([*lines, "", f"every {args.interval:g} s until Ctrl-C"])
            elif isinstance(latest, dict):
                _print(latest, args.output)
            elif not was_failing:
                complain(f"{latest} (retrying)")
            time.sleep(args.interval)
            was_failing, latest = not isinstance(latest, dict), next(summaries)
    finally:
        if draws:
            canvas.finish()
