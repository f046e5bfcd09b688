"""The interface through which a plugin shows locks and jobs the application's own database transactions."""

from typing import Protocol

from coord._consensus.names import shown_lock
from coord._features.calls.caller import Caller, CallerVar
from coord._features.locks.reentry import KeeperSource


class AppTransactions(KeeperSource, Protocol):
    """The transactions of the calling thread or task. No method sends a query."""

    def may_be_open(self) -> bool:
        """Return whether the caller is inside a transaction. On an event loop, it may be that of another task."""

    async def is_open_in_task(self) -> bool:
        """Return whether the calling task is inside a transaction. May wait for the thread that runs its queries."""

    def job_error(self, run: str) -> Exception:
        """Return the error for `run`, such as "a run of job 'mail'", which would start inside a transaction."""


APP_TRANSACTIONS: CallerVar[AppTransactions | None] = CallerVar(lambda: None, per_lifetime=False)


def check_job(caller: Caller, job_lock: str) -> None:
    """Raise an error inside a transaction, whose rollback would undo the work of a job that is recorded as done."""
    if (transactions := APP_TRANSACTIONS.get(caller)) is not None and transactions.may_be_open():
        raise transactions.job_error(f"a run {shown_lock(job_lock)}")


async def check_async_job(caller: Caller, job_lock: str) -> None:
    """The async version of `check_job`."""
    transactions = APP_TRANSACTIONS.get(caller)
    if transactions is not None and transactions.may_be_open() and await transactions.is_open_in_task():
        raise transactions.job_error(f"a run {shown_lock(job_lock)}")
