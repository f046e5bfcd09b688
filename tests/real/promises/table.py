"""The promises for each kind of work and each fault.

By default, running code is told to stop before its successor starts, a job is done only if one run has handled every
row, and work resumes after the fault. `EXCEPTIONS` weakens these promises, and `ADDITIONS` has further ones.
"""

from collections.abc import Callable, Collection, Iterator
from dataclasses import dataclass

from real.promises import checker, faults, kinds
from real.promises.backends import BACKENDS
from real.promises.journal import History

Check = Callable[[History, str], Iterator[str]]
Fault = Callable[..., None]

OUTAGES = (faults.brief_outage, faults.short_outage, faults.long_outage)
#: The old host loses its session while the new host can take over.
TAKEOVERS = (faults.partition, faults.pause, faults.failed_health_check, faults.release)
FAULTS = (*TAKEOVERS, *OUTAGES, faults.lone_pause, faults.kill, faults.revocation, faults.transfer, faults.shutdown)
GROUPS = ("hosts", "postgres", "etcd")
#: `coord lock release --keep-session` is not available on etcd.
_UNSUPPORTED = [("etcd", faults.revocation)]
#: Each backend with each of its faults.
COLUMNS = [
    *((backend, fault) for fault in FAULTS for backend in GROUPS if (backend, fault) not in _UNSUPPORTED),
    ("laptop", faults.lone_pause),
]


@dataclass(frozen=True)
class Cells:
    reason: str
    kinds: Collection[str]
    faults: Collection[Fault]
    #: The check for these cells. None: there is no promise.
    check: Check | None
    #: In an exception, the check that does not apply.
    replaces: Check = checker.told_before_successor
    backends: Collection[str] = tuple(BACKENDS)

    def include(self, kind: str, fault: Fault, backend: str) -> bool:
        return kind in self.kinds and fault in self.faults and backend in self.backends


#: The first exception that matches applies.
EXCEPTIONS = [
    Cells("Killed code needs no signal.", kinds.ALL, [faults.kill], None),
    Cells("A function that checks nothing gets no signal.", kinds.PLAIN_JOBS, [*TAKEOVERS, faults.shutdown], None),
    Cells(
        "Polling can miss the short time between a session's end and the next session.",
        {"once-session-state"},
        [faults.pause, faults.failed_health_check, faults.release],
        None,
    ),
    Cells("No new session follows a shutdown, so the id stays the same.", {"once-session-id"}, [faults.shutdown], None),
    Cells(
        "A paused process can be told only when it resumes.",
        kinds.ALL - kinds.COMMANDS,
        [faults.pause],
        checker.told_soon_after_healing,
    ),
    Cells(
        "`lost`, `on_lost` and a new session id come only when the holder learns that its session has expired.",
        kinds.WATCHING_EXPIRY,
        [faults.partition],
        checker.told_eventually,
    ),
    Cells(
        "Without a lock-delay, the signal has less than a second to spare, so a busy machine can reverse the order.",
        kinds.WITHOUT_LOCK_DELAY,
        TAKEOVERS,
        checker.told_soon_after_successor,
    ),
    Cells(
        "Presence is not a lock, so a stop ends it with the session, and waits for no work.",
        kinds.PRESENCE,
        [faults.shutdown, faults.clean_shutdown],
        checker.told_soon_after_successor,
    ),
    Cells(
        "A revoked hold passes on without a lock-delay, as soon as its process has marked it as lost.",
        kinds.ALL - kinds.COMMANDS,
        [faults.revocation],
        checker.told_soon_after_successor,
    ),
    Cells(
        "A job that returns because an election was transferred counts as done, because its own lease stayed valid.",
        kinds.WATCHING_LEADER_LOOP,
        [faults.transfer],
        None,
        replaces=checker.done_means_complete,
    ),
    Cells(
        "If an operator sends SIGTERM to `coord once run`, exit code 0 means that the program has finished in time.",
        {"cli-once"},
        [faults.shutdown],
        None,
        replaces=checker.done_means_complete,
    ),
]
ADDITIONS = [
    Cells(
        "A plain job runs once if no other worker could take it over, although the leader loop saw a loss.",
        kinds.PLAIN_JOBS,
        [*OUTAGES, faults.lone_pause, faults.revocation],
        checker.undisturbed,
    ),
    Cells(
        "Code that ignores `stopping` keeps its lock through an outage within `session_grace`.",
        kinds.WATCHING_EXPIRY,
        [faults.brief_outage, faults.short_outage],
        checker.undisturbed,
        backends=["hosts", "etcd"],
    ),
    Cells(
        "A paused process that renews its lease on waking stops nothing.",
        kinds.WATCHING_STOPPING,
        [faults.lone_pause],
        checker.undisturbed,
        backends=["laptop"],
    ),
    Cells(
        "A planned handover waits for the work to end.",
        kinds.ALL - kinds.PLAIN_JOBS - kinds.PRESENCE - {"once-session-id"},
        [faults.transfer, faults.shutdown, faults.clean_shutdown],
        checker.ended_before_successor,
    ),
    Cells("A job that finishes during a stop runs once.", kinds.JOBS, [faults.clean_shutdown], checker.undisturbed),
    Cells(
        "A transfer affects no other work.",
        kinds.ALL - kinds.TRANSFERABLE - kinds.WATCHING_LEADER_LOOP,
        [faults.transfer],
        checker.undisturbed,
    ),
]


def checks_of(kind: str, fault: Fault, backend: str) -> list[Check]:
    resumes = checker.job_resumes if kind in kinds.JOBS else checker.work_resumes
    exceptions = [cells for cells in EXCEPTIONS if cells.include(kind, fault, backend)]
    checks = [
        next((cells.check for cells in exceptions if cells.replaces is promise), promise)
        for promise in (checker.told_before_successor, checker.done_means_complete, resumes)
    ]
    checks += [cells.check for cells in ADDITIONS if cells.include(kind, fault, backend)]
    return [check for check in checks if check is not None]


def violations(history: History, fault: Fault, backend: str, names: Collection[str]) -> Iterator[str]:
    yield from checker.unexpected_errors(history)
    for kind in sorted(names):
        for check in checks_of(kind, fault, backend):
            for violation in check(history, kind):
                yield f"{kind}: {check.__name__}: {violation}"
