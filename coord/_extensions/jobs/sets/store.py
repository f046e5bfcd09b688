"""The keys of an item. Every write of a run requires the timetable's key, so nothing outlives a removal."""

from typing import Any

from coord._consensus.names import item_of, set_of
from coord._extensions.jobs.plan import StoredTimetable, Superseded, parse
from coord._extensions.jobs.records import DAY_SECONDS, NEWEST, RECORDS, REMEMBERED_DAYS, RETRY_DELAYS
from coord._extensions.jobs.rules import Period
from coord._extensions.jobs.store import CoordinatorStore, JobStore
from coord._features.config.config_map import Transaction
from coord._records.job_items import COMPLETED, completed_value, read_completed, timetable_path
from coord._records.job_keys import retry_path
from coord._records.job_pause import expired_pause_path, pause_path
from coord._records.job_summary import job_of
from coord._records.timetable import SCHEDULES
from coord._records.update import Put, Update
from coord.errors import Conflict, CoordError

#: An item keeps this many records, and the due times of this many completed single runs.
RECORDS_MAX = 3
_COMPLETED_MAX = 16


def check_edit(value: object, edit: str) -> StoredTimetable:
    """Return the value of a timetable's key. Raises Superseded unless it still belongs to the edit `edit`."""
    if (stored := parse(value)) is None or stored.get("edit") != edit:
        raise Superseded("The run was not started, because its item has just been changed or removed.")
    return stored


def find_item(store: JobStore, job: str) -> tuple[StoredTimetable, int]:
    """Return the value and the revision of an item's timetable. Raises CoordError if there is no such item."""
    value, revision = store.read(timetable_path(job), True)
    if (stored := parse(value)) is None:
        raise CoordError(f"Schedule set {set_of(job)!r} has no item {item_of(job)!r}. Nothing was changed.")
    return stored, revision


def commit_for(store: JobStore, job: str, puts: list[Put]) -> None:
    """Write keys of any job. If the job is an item, it must exist."""
    if not item_of(job):
        return store.commit(Update({}, puts))
    while True:
        revision = find_item(store, job)[1]
        try:
            return store.commit(Update({timetable_path(job): revision}, puts))
        except Conflict:
            if find_item(store, job)[1] == revision:
                raise


class ItemStore(CoordinatorStore):
    """The store of one run of the job `job`, whose timetable was written by the edit `edit`."""

    def __init__(self, job: str, edit: str, *arguments: Any, **keywords: Any) -> None:
        super().__init__(*arguments, **keywords)
        self._path = timetable_path(job)
        self._edit = edit
        #: After the start, also the run's record. An item that was removed and added again does not have it.
        self._required = [self._path]
        #: The value and the revision of the timetable's key, as last read.
        self._timetable: tuple[Any, int] | None = None

    def read(self, path: str, linearizable: bool) -> tuple[Any, int]:
        found = super().read(path, linearizable)
        if path == self._path:
            self._timetable = found
        return found

    def _new_transaction(self) -> Transaction:
        transaction = super()._new_transaction()
        for path in self._required:
            transaction.require_exists(path)
        return transaction

    def commit(self, update: Update, *, fenced: bool = False) -> None:
        """Commit `update`, or drop it if the item has been removed."""
        try:
            super().commit(update, fenced=fenced)
        except Conflict as conflict:
            if conflict.key not in self._required or conflict.key in update.revisions:
                raise

    def commit_start(self, period: Period, update: Update) -> None:
        """Raises Superseded if the timetable has changed. Keeps only the item's latest records and traceback."""
        others = [entry for entry in self.entries(f"{RECORDS}{period.name}/") if entry.key not in update.revisions]
        # Except in a backfill, the update already covers the newest record.
        newest = self.read(NEWEST + period.name, False)[0] if period.explicit else None
        others.sort(key=lambda entry: (job_of(entry.key)[1] == newest, entry.created), reverse=True)
        room = RECORDS_MAX - sum(path.startswith(RECORDS) for path in update.revisions)
        deletes = [path for entry in others[room:] for path in (entry.key, retry_path(*job_of(entry.key)))]
        puts = [put._replace(value=_without_tracebacks(put.value)) for put in update.puts]
        while True:
            # The commit requires this revision, so only a conflict calls for another read.
            value, revision = self._timetable or self.read(self._path, True)
            self._timetable = None
            check_edit(value, self._edit)
            try:
                self.commit(Update(update.revisions | {self._path: revision}, puts, deletes), fenced=True)
                self._required.append(period.path)
                return
            except Conflict as conflict:
                if conflict.key != self._path:
                    raise


def _without_tracebacks(value: object) -> object:
    if isinstance(value, dict):
        return {field: _without_tracebacks(part) for field, part in value.items() if field != "traceback"}
    return list(map(_without_tracebacks, value)) if isinstance(value, list) else value


def completed_dues(store: JobStore, job: str) -> tuple[list[Any], int]:
    """Return the due times of the item's recently completed single runs, and the revision of their key."""
    value, revision = store.read(COMPLETED + job, False)
    return read_completed(value)[0], revision


def completion(store: JobStore, job: str, due: float) -> Update:
    """Return the update that remembers a completed single run."""
    dues, revision = completed_dues(store, job)
    dues = [*(other for other in dues if other != due), due][-_COMPLETED_MAX:]
    put = Put(COMPLETED + job, completed_value(dues, REMEMBERED_DAYS), REMEMBERED_DAYS * DAY_SECONDS)
    return Update({COMPLETED + job: revision}, [put])


def deletion(store: JobStore, job: str, revision: int) -> Update:
    """Return the update that deletes an item's timetable at `revision`, its records and its pause.

    A run that starts or ends meanwhile makes the update conflict.
    """
    revisions = {timetable_path(job): revision, NEWEST + job: store.read(NEWEST + job, False)[1]}
    for prefix in (RECORDS, RETRY_DELAYS, SCHEDULES):
        for entry in store.entries(f"{prefix}{job}/"):
            revisions.setdefault(entry.key, entry.revision)
    return Update(revisions, [], list(dict.fromkeys([*revisions, pause_path(job), expired_pause_path(job)])))


def remove(store: JobStore, job: str) -> bool:
    """Delete all keys of an item, and return whether it had a timetable."""
    while True:
        revision = store.read(timetable_path(job), True)[1]
        update = deletion(store, job, revision)
        try:
            store.commit(update._replace(deletes=[*update.deletes, COMPLETED + job]))
            return bool(revision)
        except Conflict:
            if all(store.read(path, True)[1] == known for path, known in update.revisions.items()):
                raise  # No other write came first, so a retry cannot help.
