"""The retry policy of `run_transaction`, shared by threads and asyncio tasks."""

from collections.abc import Callable

from coord._extensions.transactions.participants.driver_errors import is_transient
from coord._extensions.transactions.transaction import DistributedTransaction, may_have_committed, refusal_of
from coord._features.calls.caller import Caller
from coord._features.running import lost_terms
from coord._features.usage.arguments import check_number
from coord._features.usage.callbacks import check_result, check_sync
from coord._logs.logs import Log
from coord.errors import TransactionAborted, Unavailable

_log = Log("coord.transactions")

_ATTEMPTS_MAX = 1_000_000
#: Seconds. The upper bound of the random delay starts at the first value, and doubles until it reaches the second.
_FIRST_BACKOFF, _BACKOFF_MAX = 0.1, 2.0


class TransactionRetries:
    """Tracks the attempts and the backoff of one `run_transaction` call."""

    def __init__(self, attempts: int) -> None:
        check_number("attempts", attempts, 1, _ATTEMPTS_MAX)
        self._attempts, self._failed, self._backoff = attempts, 0, _FIRST_BACKOFF

    def backoff_after(self, tx: DistributedTransaction, error: Exception) -> float | None:
        """Return the maximum delay before the next attempt, in seconds. Return None if `tx` must not be retried, in
        which case the caller raises `error`."""
        self._failed += 1
        if self._failed >= self._attempts or not _is_retryable(tx, error):
            return None
        cause = type(error.__cause__ or error).__name__  # a driver's message may quote the application's data
        _log.info("Transaction attempt %d of %d failed with %s. Retrying.", self._failed, self._attempts, cause)
        backoff, self._backoff = self._backoff, min(2 * self._backoff, _BACKOFF_MAX)
        return backoff


def _is_retryable(tx: DistributedTransaction, error: Exception) -> bool:
    if may_have_committed(tx):
        return False
    if isinstance(error, TransactionAborted):
        return error.retryable
    return error is refusal_of(tx) or is_transient(error)


def run_transaction[T](
    caller: Caller,
    begin: Callable[[], DistributedTransaction],
    fn: Callable[[DistributedTransaction], T],
    attempts: int,
) -> T:
    """Implement `Coordinator.run_transaction`. `begin` returns a new transaction."""
    check_sync(fn, "run_transaction")
    retries = TransactionRetries(attempts)
    while True:
        tx = begin()
        try:
            with tx:
                return check_result(fn(tx), "run_transaction")
        except Exception as error:
            if (backoff := retries.backoff_after(tx, error)) is None:
                raise
            unavailable = error if isinstance(error, Unavailable) else None
        if unavailable is not None and lost_terms.is_trapped(caller.loop):  # never true inside an `except` block
            raise unavailable
        caller.running_loop().back_off(backoff)
