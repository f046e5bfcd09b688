"""Test groups that commit as real members do."""

from unittest.mock import patch

from coord._consensus.raft.core import Core


def with_follower_commit():
    """Return a context manager in which a `Group` starts members that use follower commit.

    The test kit turns it off for the convenience of applications, but simulations must cover what runs in production.
    """
    return patch.object(Core, "disable_follower_commit", lambda core: None)
