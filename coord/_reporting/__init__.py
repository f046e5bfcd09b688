"""Describes a group and finds its problems, for the commands, the dashboard, logs, errors and metrics.

The state of jobs has two kinds of readers. `job_index` and `schedule_index` read a local copy, and
`coord._extensions.jobs.listing` queries the group. A client's metrics instead use the records that its own jobs have
read.
"""
