"""Fixtures for the tests of the test kit."""

from simulated.testing.group_cases import group, make  # noqa: F401
