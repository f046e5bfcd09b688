"""The interface between a `FenceGuard` and the storage for its tokens."""

from contextlib import AbstractContextManager
from typing import Any, NoReturn, Protocol

from coord._features.running.recording import record_loss
from coord.errors import StaleToken


class TokenStore(Protocol):
    """The token storage of a guard. Arguments have already been validated."""

    def advance(self, resource: str, token: int) -> int:
        """Store `token` unless it is stale. Return `token` itself if it was accepted.

        A token is stale if a newer token is already stored. The result is then greater than `token`. It is normally the
        stored token, but `token + 1` if a database snapshot hides the stored token.
        """
        ...

    def newest(self, resource: str) -> int: ...

    def writing(self, resource: str, token: int) -> AbstractContextManager[Any]: ...

    def describe(self) -> str: ...


def reject_stale(resource: str, token: int, newest: int) -> NoReturn:
    record_loss()
    raise StaleToken(
        f"Cannot write to {resource!r}: token {token} is stale, and the newest token is {newest}. Nothing was written. "
        "Another holder has the lock now. Stop the protected work.",
        resource=resource,
        token=token,
        newest=newest,
    )
