"""Decides what is wrong with a group, for `coord status`, `coord doctor`, the dashboard, logs, errors and metrics."""
