"""Runs the application's commit hooks, such as Django's `on_commit` functions, at the very end of a transaction."""

from collections.abc import Sequence
from contextlib import ExitStack

from coord._extensions.transactions.participants.base import Participant
from coord.errors import TransactionAborted


def run_commit_hooks(participants: Sequence[Participant]) -> None:
    """Call the optional method `run_commit_hooks` of each participant in order, even if an earlier call raises.

    All participants must be released first, because a hook may use any of their connections. A hook's exception
    propagates, except that TransactionAborted becomes RuntimeError: the caller would repeat a committed transaction.
    """
    try:
        with ExitStack() as stack:
            for participant in reversed(participants):
                if hasattr(participant, "run_commit_hooks"):
                    stack.callback(participant.run_commit_hooks)
    except TransactionAborted as error:
        raise RuntimeError(
            f"A commit hook ran another transaction, which aborted: {error.reason}. The transaction that registered "
            "the hook has committed. Do not repeat it."
        ) from error
