"""Describes a group and finds its problems, for the commands, the dashboard, logs, errors and metrics."""
