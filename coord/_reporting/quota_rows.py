"""Finds the limits of the replicated state that are nearly used up."""

from collections.abc import Iterator
from itertools import islice
from typing import TypedDict

from coord._consensus.machine.job_usage import NEWEST
from coord._consensus.machine.quotas import FREEING_VERSION, KEYS_PER_JOB, job_quota
from coord._consensus.machine.state_machine import Machine

_NEARLY_FULL = 0.9
#: With less free space than this, even a worker's registration may not fit.
_SMALL_WRITE_BYTES = 1024
_JOB_ROWS_MAX = 20


class _JobFields(TypedDict, total=False):
    #: Only for the quota of job records: the job whose share the row describes, or "" for the number of job names.
    job: str
    #: The value of the option, from which the row's `limit` is derived. 0.12.0 does not report it.
    option_value: int


class QuotaRow(_JobFields):
    """Other releases read it as JSON, so a new field must be optional."""

    #: The name of the limit in `Options`.
    option: str
    used: int
    limit: int
    is_full: bool


def scarce_quotas(machine: Machine) -> list[QuotaRow]:
    """Return the quotas that are full or nearly full."""
    store = machine.store
    limits = machine.limits
    keys = len(store)
    size = store.state_bytes
    of_jobs: list[QuotaRow] = []
    if machine.protocol >= FREEING_VERSION:
        of_jobs += islice(_scarce_job_quotas(machine), _JOB_ROWS_MAX)
        keys -= store.jobs.keys
        size -= store.jobs.bytes
    usage = (
        ("max_state_bytes", size, limits.state_bytes, _SMALL_WRITE_BYTES),
        ("max_keys", keys, limits.keys, 1),
        ("max_sessions", len(machine.sessions), limits.sessions, 1),
        ("max_lock_requests", machine.locks.request_count(), limits.lock_requests, 1),
    )
    return [
        QuotaRow(option=option, used=used, limit=limit, is_full=used + needed > limit)
        for option, used, limit, needed in usage
        if used >= _NEARLY_FULL * limit
    ] + of_jobs


def _scarce_job_quotas(machine: Machine) -> Iterator[QuotaRow]:
    """Yield the limits at which calls of jobs are refused. See `quotas._job_refusal`."""
    used = machine.store.jobs
    limits = machine.limits
    keys_max, bytes_max = job_quota(limits)
    names, names_max = len(used.by_job), keys_max // KEYS_PER_JOB
    if names >= _NEARLY_FULL * names_max:
        is_full = names >= names_max
        yield QuotaRow(
            option="max_keys", used=names, limit=names_max, is_full=is_full, job="", option_value=limits.keys
        )
    for job, (keys, size) in used.by_job.items():
        # A job may use half of the room that the others leave.
        for option, value, own, limit in (
            ("max_keys", limits.keys, keys, (keys_max - used.keys + keys) // 2),
            ("max_state_bytes", limits.state_bytes, size, (bytes_max - used.bytes + size) // 2),
        ):
            # A job with periods normally fills its share, and then deletes its old records to make room.
            if own >= _NEARLY_FULL * limit and machine.store.row(NEWEST + job) is None:
                is_full = own + own / max(keys, 1) > limit
                yield QuotaRow(option=option, used=own, limit=limit, is_full=is_full, job=job, option_value=value)
                break
