"""A directory whose path is short enough for Unix sockets."""

from real.frameworks.conftest import directory  # noqa: F401
