"""Builds and parses the names of coord's own locks, jobs and elections.

    once:JOB                the lock of a job
    once:JOB/!/key=KEY      the lock of one period key, with `lock_per_key`
    once:SET/!/item=ITEM    the lock of an item of a schedule set; the item is the job SET/!/item=ITEM
    once:SET/!/slots        the semaphore that limits the runs of a schedule set
    election:NAME           the lock of an election
    election:shards:SET     the lock of the election shards:SET, whose leader plans a shard set
    shard:SET/ITEM          the lock of an item of a shard set
    update:KEY              the queue of `ConfigMap.update`

The names must be the same in all releases, or their processes would not exclude each other.
"""

from enum import Enum
from hashlib import sha256
from typing import NamedTuple
from urllib.parse import unquote

from coord._consensus.machine.commands import LOCK_NAME_BYTES_MAX

#: The prefix of coord's own config keys, including those of jobs and recipes.
OWN_PREFIX = "coord/"

JOB = "once:"
ELECTION = "election:"
UPDATE = "update:"
_SHARD = "shard:"
_PLANNER = "shards:"
#: A lock with none of these prefixes belongs to the application.
LOCK_PREFIXES = JOB, ELECTION, UPDATE, _SHARD
#: The prefixes of the locks under which coord runs the application's work.
WORK_PREFIXES = JOB, ELECTION, _SHARD

#: The start of every separator that follows a job's name.
MARKER = "/!"
_ITEM = f"{MARKER}/item="
_KEY = f"{MARKER}/key="
_SLOTS = f"{MARKER}/slots"

#: The metrics count the locks of all period keys under one name, and likewise those of all updates.
KEY_LOCKS_LABEL = "once-key:*"
UPDATE_LOCKS_LABEL = f"{UPDATE}*"
_SLOTS_LABEL = "once-slot:"

ELECTION_NAME_BYTES_MAX = LOCK_NAME_BYTES_MAX - len(ELECTION)
#: A longer period key is replaced by its digest, so that the lock's name fits for every job name.
_KEY_BYTES_MAX = 40
#: This many characters of a config key always fit in a lock's name.
_UPDATE_KEY_LENGTH = 62


class NameKind(Enum):
    """The meaning of a name. The values are used in messages."""

    LOCK = "a lock"
    JOB = "a job"
    KEY = "a period key of a job"
    ITEM = "an item of a schedule set"
    SLOTS = "the slots of a schedule set"
    ELECTION = "an election"
    PLANNER = "the planner of a shard set"
    SHARD = "an item of a shard set"
    UPDATE = "an update of a config key"


class ParsedName(NamedTuple):
    kind: NameKind
    #: The application's name for the lock, job, set, election or config key.
    name: str
    #: The item or the period key. A long one may have been replaced by a digest.
    part: str = ""


# -- building


def job_lock(job: str) -> str:
    """Return the lock of `job`, which may also be the result of `item_job`, `key_job` or `slots_job`."""
    return JOB + job


def item_job(name: str, item: str) -> str:
    """Return the name of the job for `item` in the set `name`."""
    return items_prefix(name) + escaped_item(item)


def items_prefix(name: str) -> str:
    return name + _ITEM


def escaped_item(item: str) -> str:
    return item.replace("%", "%25").replace("/", "%2F")


def key_job(name: str, key: str) -> str:
    """Return the name that stands for a job in a period key's own lock."""
    if len(encoded := key.encode()) > _KEY_BYTES_MAX:
        key = "~" + sha256(encoded).hexdigest()[:_KEY_BYTES_MAX]
    return name + _KEY + key


def slots_job(name: str) -> str:
    """Return the name that stands for a job in the semaphore of the set `name`."""
    return name + _SLOTS


def slots_label(name: str) -> str:
    """Return the metric label of the semaphore of the set `name`."""
    return _SLOTS_LABEL + name


def election_lock(election: str) -> str:
    return ELECTION + election


def planner_election(shards: str) -> str:
    return _PLANNER + shards


def shard_locks_prefix(shards: str) -> str:
    return f"{_SHARD}{shards}/"


def shard_lock(shards: str, item: int | str) -> str:
    """Return the name of an item's lock. If the name would be too long, its end is replaced with a digest."""
    whole = f"{shard_locks_prefix(shards)}{item}"
    if len(encoded := whole.encode()) <= LOCK_NAME_BYTES_MAX:
        return whole
    suffix = f"#{sha256(encoded).hexdigest()[:24]}"
    return encoded[: LOCK_NAME_BYTES_MAX - len(suffix)].decode(errors="ignore") + suffix


def update_lock(key: str) -> str:
    return UPDATE + key[-_UPDATE_KEY_LENGTH:]


# -- parsing


def parse_lock(lock: str) -> ParsedName:
    if lock.startswith(JOB):
        return parse_job(job_of_lock(lock))
    if lock.startswith(ELECTION):
        return parse_election(election_of_lock(lock))
    if lock.startswith(UPDATE):
        return ParsedName(NameKind.UPDATE, lock.removeprefix(UPDATE))
    if is_shard_lock(lock):
        name, _, item = lock.removeprefix(_SHARD).partition("/")
        return ParsedName(NameKind.SHARD, name, item)
    return ParsedName(NameKind.LOCK, lock)


def parse_job(job: str) -> ParsedName:
    # A period key is not escaped, so it may contain the other separators.
    if _KEY in job:
        name, _, key = job.partition(_KEY)
        return ParsedName(NameKind.KEY, name, key)
    if _ITEM in job:
        return ParsedName(NameKind.ITEM, set_of(job), item_of(job))
    if job.endswith(_SLOTS):
        return ParsedName(NameKind.SLOTS, job.removesuffix(_SLOTS))
    return ParsedName(NameKind.JOB, job)


def parse_election(election: str) -> ParsedName:
    if election.startswith(_PLANNER):
        return ParsedName(NameKind.PLANNER, election.removeprefix(_PLANNER))
    return ParsedName(NameKind.ELECTION, election)


# -- single parts and tests, which are cheaper than parsing in loops over thousands of names


def job_of_lock(lock: str) -> str:
    """Reverse `job_lock`."""
    return lock.removeprefix(JOB)


def election_of_lock(lock: str) -> str:
    """Reverse `election_lock`. Any other lock's name is returned unchanged."""
    return lock.removeprefix(ELECTION)


def set_of(job: str) -> str:
    """Return the name of the set to which `job` belongs. Any other job's name is returned unchanged."""
    return job.partition(_ITEM)[0]


def item_of(job: str) -> str:
    """Return the item of `job`, or "" if the job does not belong to a set."""
    return unquote(job.partition(_ITEM)[2])


def has_item(text: str) -> bool:
    """Return whether a job's name, or a config key that contains it, belongs to an item of a set."""
    return _ITEM in text


def is_part(job: str) -> bool:
    """Return whether `job` is an item of a set, or stands for a set's slots."""
    return _ITEM in job or job.endswith(_SLOTS)


def is_shard_lock(lock: str) -> bool:
    """Return whether `lock` is the lock of a shard item. A name such as "shard:3" belongs to the application."""
    return lock.startswith(_SHARD) and "/" in lock


def is_planner_lock(lock: str) -> bool:
    return lock.startswith(ELECTION + _PLANNER)


def is_slots_label(label: str) -> bool:
    return label.startswith(_SLOTS_LABEL)


# -- messages


def shown_job(job: str, *, quoted: bool = True) -> str:
    """Return a job's name as the application knows it, such as `'mail'` or `'mail' (item 'eu')`."""
    kind, name, part = parse_job(job)
    show = repr if quoted else str
    if kind is NameKind.ITEM:
        return f"{show(name)} (item {part!r})"
    if kind is NameKind.KEY:
        return f"{show(name)} (key {part!r})"
    return show(job)


def shown_lock(lock: str) -> str:
    """Return the words that follow "lock" in a message, such as `'migrations'` or `of job 'mail'`."""
    if not lock.startswith(JOB):
        return repr(lock)
    kind, name, _ = parse_lock(lock)
    return f"on a slot of schedule set {name!r}" if kind is NameKind.SLOTS else f"of job {shown_job(job_of_lock(lock))}"
