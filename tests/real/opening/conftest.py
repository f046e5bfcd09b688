"""Fixtures for a machine's data directory, and for handles that are stopped after the test."""

from real.opening.fixtures import SMALL, Opener, deployment, directory, opened  # noqa: F401
