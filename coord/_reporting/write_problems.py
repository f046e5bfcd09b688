"""The problems of a store that refuses writes, or soon will.

On PostgreSQL, a command appends a row and rolls it back. It reports a problem if that append fails, and no other
process writes meanwhile. A worker reports a problem of its own process if two appends in a row have failed, although it
can log in and read.

On every backend, a worker's own status page has a warning if at least three writes in a row, over 5 s or more, got no
answer. That problem ends with the next answer, or after 30 s.
"""

from collections.abc import Iterator

from coord._consensus.names import shown_job
from coord._reporting.facts import Facts
from coord._reporting.problem_kinds import CRITICAL, GROUP, PROCESS, WARNING, Problem, Subject
from coord._reporting.quota_rows import QuotaRow
from coord._settings.option_advice import how_to_raise
from coord._text.remedies import for_etcd_alarms, split_remedy

_DELETE_KEYS = "Find unneeded keys with `coord ls` and delete them with `coord delete --prefix PREFIX`"
#: By option: what fails at the limit, and how to make room.
_QUOTAS = {
    "max_state_bytes": ("new keys and larger values", _DELETE_KEYS),
    "max_keys": ("new keys", _DELETE_KEYS),
    "max_sessions": ("new processes", "Stop unneeded processes"),
    "max_lock_requests": ("new lock requests and job runs", "Release unneeded locks"),
}
_JOB_NAMES = "calls of new jobs", "Remove unneeded jobs with `coord job remove`"
#: A member of a later release may report further options.
_OTHER_QUOTA = "some writes", "Reduce the usage"


def store_problems(facts: Facts) -> Iterator[Problem]:
    group = Subject("group", facts.group)
    if facts.write_error:
        text, remedy = split_remedy(f"Writes, new locks and jobs fail, although reads work: {facts.write_error}.")
        if facts.backend == "etcd":
            remedy = for_etcd_alarms(facts.write_error)
        yield Problem("writes", group, text, remedy, CRITICAL, PROCESS if facts.is_own_write_error else GROUP)
    elif shared := [quota for quota in facts.quotas or () if not quota.get("job")]:
        texts, remedies = zip(*map(_describe, shared), strict=True)
        yield Problem("writes", group, " ".join(texts), " ".join(remedies))
    yield from (_of_job(quota) for quota in facts.quotas or () if quota.get("job"))


def failed_writes_problem(facts: Facts) -> Problem:
    """Return the problem of unanswered writes. It is not critical, because they may have been applied late."""
    text = f"The last {facts.failed_writes} writes of this process have failed or timed out."
    servers = "members" if facts.backend == "members" else "database servers"
    remedy = f"Check the errors of those calls, and the logs, disks and load of the {servers}."
    return Problem("writes", Subject("group", facts.group), text, remedy, WARNING, PROCESS)


def _describe(quota: QuotaRow) -> tuple[str, str]:
    option = quota["option"]
    name = "for job names" if "job" in quota else option
    refused, remedy = _JOB_NAMES if "job" in quota else _QUOTAS.get(option, _OTHER_QUOTA)
    text = f"The quota {name} is {_usage(quota)}. At the limit, {refused} are refused."
    return text, f"{remedy}. {_how_to_raise(quota)}"


def _of_job(quota: QuotaRow) -> Problem:
    unit = "records" if quota["option"] == "max_keys" else "bytes"
    text = f"Its share of the quota for jobs is {_usage(quota)} {unit}. At the limit, calls with new keys are refused."
    remedy = f"{_how_to_raise(quota)} A lower `keep` helps only later, because the existing records keep their expiry."
    return Problem("writes", Subject("job", quota["job"], shown_job(quota["job"], quoted=False)), text, remedy)


def _how_to_raise(quota: QuotaRow) -> str:
    option = quota["option"]
    value = quota.get("option_value") if "job" in quota else quota["limit"]
    if value is None or option not in _QUOTAS:  # the row is from another release
        return f"Raise {option} in COORD_OPTIONS on every machine."
    return how_to_raise(option, value)


def _usage(quota: QuotaRow) -> str:
    return f"{'full' if quota['is_full'] else 'nearly full'}: {quota['used']} of {quota['limit']}"
