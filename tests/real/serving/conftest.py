"""A directory whose path is short enough for Unix sockets."""

from real.frameworks.fixtures import directory  # noqa: F401
