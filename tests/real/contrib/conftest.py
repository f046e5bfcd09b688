"""A temporary directory whose path is short enough for Unix sockets."""

from real.contrib.fixtures import directory  # noqa: F401
