"""From protocol version 3, the keys of jobs and those of the application have separate quotas."""

import itertools
import random

import pytest

from coord._consensus.machine import commands, replies
from coord._consensus.machine.job_usage import JOB_KEYS
from coord._consensus.machine.limits import RECORD_OVERHEAD_BYTES, Limits
from coord._consensus.machine.state_machine import Machine
from pure.machine.applying import apply, machine_after

VALUE = bytes(100)
#: Each gives jobs room for about 400 keys.
each_limit = pytest.mark.parametrize("limits", [Limits(keys=200), Limits(state_bytes=75_000)], ids=["keys", "bytes"])


class Writer:
    def __init__(self, limits, version=3):
        self.machine = machine_after(commands.set_limits(limits, 0), version=version)
        self._sequences = itertools.count(2)

    def send(self, maker, *arguments):
        sequence = next(self._sequences)
        return apply(self.machine, maker(7, sequence, sequence - 1, *arguments))[0]

    def put(self, key, value=VALUE):
        return self.send(commands.put, key, value) == replies.OK

    def fill(self, pattern):
        """Create keys until one is refused, and return how many."""
        return next(number for number in range(1000) if not self.put(pattern.format(number)))


@each_limit
@pytest.mark.parametrize(
    "pattern", ["coord/once/job/{}", "coord/once/job-{}/key", "coord/once-newest/{}", "coord/once-rests/job/{}"]
)
def test_jobs_leave_the_application_its_whole_quota(limits, pattern):
    writer = Writer(limits)
    assert writer.fill(pattern) > 90
    assert writer.fill("app/{}") == Writer(limits).fill("app/{}")


@each_limit
def test_a_full_application_leaves_jobs_their_quota(limits):
    writer = Writer(limits)
    writer.fill("app/{}")
    assert writer.fill("coord/once/job/{}") == Writer(limits).fill("coord/once/job/{}")


@each_limit
def test_a_job_at_its_cap_leaves_room_for_others_and_for_the_end_of_its_run(limits):
    writer = Writer(limits)
    assert writer.fill("coord/once/orders/{}") in (199, 200)
    assert writer.put("coord/once/orders/0", bytes(400)) and writer.put("coord/once-rests/orders/0")
    assert writer.fill("coord/once/orders/eu/{}") in (98, 99)


@each_limit
def test_too_many_names_leave_room_for_the_next_period_of_each(limits):
    writer = Writer(limits)
    names = writer.fill("coord/once/tenant-{}/monday")
    for pattern in ("coord/once-newest/tenant-{}", "coord/once/tenant-{}/tuesday"):
        assert all(writer.put(pattern.format(number)) for number in range(names))


def test_records_cannot_grow_in_place_beyond_the_quota():
    writer = Writer(Limits(state_bytes=5_000))
    assert writer.put("coord/once/job/1")
    assert not writer.put("coord/once/job/1", bytes(10_000))


def test_before_version_3_all_keys_share_one_quota():
    writer = Writer(Limits(keys=400), version=2)
    assert writer.fill("coord/once/job/{}") == 400
    assert not writer.put("app")
    writer.machine.protocol = 3
    assert writer.fill("app/{}") == 400
    assert writer.put("coord/once/job/0", b"smaller")


@each_limit
def test_version_3_leaves_a_job_as_many_records_as_it_could_have_before(limits):
    assert Writer(limits).fill("coord/once/job/{}") >= Writer(limits, version=2).fill("coord/once/job/{}")


def test_the_usage_matches_the_keys_after_writes_a_replay_and_a_snapshot():
    rng, payloads = random.Random(1), []
    for sequence in range(2, 500):
        key = f"{rng.choice([*JOB_KEYS, 'coord/onces/'])}{rng.choice('abü')}/{rng.randrange(4)}"
        maker, *arguments = rng.choice([(commands.put, key, bytes(rng.randrange(9))), (commands.delete, key)])
        payloads.append(maker(7, sequence, sequence - 1, *arguments))
    applied, replayed, restored = machine_after(*payloads, version=3), machine_after(version=3), Machine()
    replayed.replay([(1, 0, payloads)])
    restored.restore(applied.capture().chunks())

    def usage(prefix):
        rows = applied.store.range(prefix)[1]
        return len(rows), sum(len(key.encode()) + len(row.value) + RECORD_OVERHEAD_BYTES for key, row in rows)

    totals = tuple(map(sum, zip(*map(usage, JOB_KEYS), strict=True)))
    by_job = {name: used for name in "abü" if (used := usage(f"coord/once/{name}/"))[0]}
    assert by_job
    for machine in (applied, replayed, restored):
        jobs = machine.store.jobs
        assert ((jobs.keys, jobs.bytes), jobs.by_job) == (totals, by_job)
