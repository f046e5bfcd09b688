"""`coord status` for a group in PostgreSQL. It changes nothing, because its trial write is rolled back."""

from __future__ import annotations

from collections.abc import Generator, Sequence
from contextlib import closing
from typing import TYPE_CHECKING, Any

from coord._backends.control.errors import CommandError, exit_code
from coord._backends.postgres.state import LogState
from coord._backends.settings import Settings
from coord._backends.stores import listed_groups
from coord._consensus.machine.cluster_clock import NANOSECONDS
from coord._consensus.wire.owner_names import shown
from coord._reporting.problems import grant_delay
from coord.cli.cluster.status_output import election_lines, problem_lines, unchecked_lines
from coord.cli.connection.database import no_group, open_database
from coord.cli.output import RED, YELLOW, printable, style, table
from coord.errors import CoordError

if TYPE_CHECKING:
    from coord._backends.postgres.direct import Database

type Summary = dict[str, Any]


def summaries(settings: Settings) -> Generator[Summary | CommandError]:
    """Yield the current summary, or the reason why there is none. Reconnects after an error."""
    while True:
        try:
            with closing(open_database(settings)) as database:
                state, is_intact = database.load()
                while state.last.position:
                    yield with_problems(database, summarize(database, state, is_intact), state)
                    state, is_intact = database.load(state)
                raise CommandError(f"{no_group(database)} {listed_groups(database.groups())}")
        except (CoordError, CommandError) as error:
            yield CommandError(str(error), exit_code(error))


def with_problems(database: Database, summary: Summary, state: LogState) -> Summary:
    from coord._backends.postgres.monitoring import stored_problems  # needs the driver

    live = {session["owner"] for session in summary["sessions"] if _state_of(session) == "live"}
    return summary | stored_problems(summary["group"], state, summary["idle_s"], live, database.write_error(state.last))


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
            "delays new lock grants until any unrecorded lease has expired."
        ]
    if delay := summary["grants_delayed_s"]:
        return [grant_delay(summary["group"], delay).advice]
    return []


def lines(summaries: Sequence[Summary]) -> list[str]:
    (summary,) = summaries
    rows = [
        [row["owner"], row["session"], f"{row['ttl']:g}s", f"{row['silent_s']:.1f}s", _state_of(row)]
        for row in summary["sessions"]
    ]
    header, numbers = ("OWNER", "SESSION", "TTL", "SILENT", "STATE"), frozenset(("TTL", "SILENT"))
    return [
        *problem_lines(summary),
        printable(
            f"group {summary['group']}  in {summary['database']}  index {summary['applied_index']}  "
            f"keys {summary['keys']}  last write {summary['idle_s']:.0f} s ago"
        ),
        *(table(header, rows, numbers, lambda row: RED * (row[-1] == "overdue")) if rows else ["no open sessions"]),
        # A delay that has already started is listed with the problems.
        *(style(notice, YELLOW) for notice in notices(summary) if summary["needs_epoch"]),
        *election_lines(summary),
        *unchecked_lines(summary),
    ]


def _state_of(session: dict[str, Any]) -> str:
    return "overdue" if session["silent_s"] > session["ttl"] else "live"
