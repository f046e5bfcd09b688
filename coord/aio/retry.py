"""`run_transaction` for asyncio. The retry rule is in `coord._extensions.transactions.retry`."""

import random
from collections.abc import Callable
from inspect import isawaitable
from typing import Any

from coord._concurrency.async_sleep import sleep
from coord._extensions.transactions.retry import TransactionRetries
from coord._features.usage.callbacks import check_callable, check_result
from coord.aio.transactions import DistributedTransaction


async def run_transaction(
    begin: Callable[[], DistributedTransaction], fn: Callable[[DistributedTransaction], Any], attempts: int
) -> Any:
    """Implement `Coordinator.run_transaction`. `begin` returns a new transaction."""
    check_callable(fn, "run_transaction")
    retries = TransactionRetries(attempts)
    while True:
        tx = begin()
        try:
            async with tx:
                result = fn(tx)
                return check_result(await result if isawaitable(result) else result, "run_transaction")
        except Exception as error:
            if (backoff := retries.backoff_after(tx.sync, error)) is None:
                raise
        await sleep(random.SystemRandom().uniform(0, backoff))
