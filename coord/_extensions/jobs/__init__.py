"""Jobs: `once`, `schedule`, and the operations on them.

For a scheduled run, `timer` starts a `check` at the time that `turn` derives from this worker's rank in `presence`. The
check runs the due time that `plan` selects. `admission` acquires the run's locks, and `resumption` acquires them again
after an outage.
"""
