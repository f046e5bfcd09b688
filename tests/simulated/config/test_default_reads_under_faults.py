"""Reads without any option are linearizable while members are partitioned, killed and restarted."""

import math
import random
from collections import Counter

import pytest

import coord
from coord.testing import Group
from coord.testing.history import FAILED, GET, OK, PUT, Found, History
from coord.testing.linearizability import VIOLATION, check_config
from support.slow import seed_parameters

FAULTS, WRITES_PER_FAULT = 12, 6
#: Each returns the value of the key, or None.
DEFAULT_READS = (
    lambda config, key: config.get(key),
    lambda config, key: config.get(key, linearizable=False),
    lambda config, key: (entry := config.entry(key)) and entry.value,
    lambda config, key: dict(config.items(key)).get(key),
    lambda config, key: config.snapshot().get(key),
)


def inject_fault(group, rng):
    """End the previous fault, and start another. Half of the faults hit the leader."""
    group.heal()
    for name in sorted(set(group.names) - {node.name for node in group.running}):
        group.restart(name)
    victim = group.leader().name if rng.random() < 0.5 else rng.choice(group.names)
    other = rng.choice([name for name in group.names if name != victim])
    rng.choice((group.kill, group.partition, lambda name: group.cut(other, name)))(victim)


def write(group, history, node, key, value):
    operation = history.begin(group.now, f"writer {value}", PUT, key, value=value)
    try:
        node.config.put(key, value, timeout=4)
    except coord.Unavailable:
        history.failed(operation)
    except coord.OutcomeUnknown:
        history.unknown(operation)
    else:
        history.ok(group.now, operation)


def read(group, history, node, key, method):
    group.run(1e-6)  # operations that share an instant count as concurrent
    operation = history.begin(group.now, node.name, GET, key)
    try:
        value = method(node.config, key)
    except coord.Unavailable:
        history.failed(operation)
    else:
        history.ok(group.now, operation, found=value and Found(value))


def run(seed, methods):
    """Read each write from every member, and return the operations."""
    rng, history = random.Random(seed), History()
    with Group(virtual=True, seed=seed) as group:
        for fault in range(FAULTS):
            inject_fault(group, rng)
            key = f"key {fault:02}"
            for number in range(WRITES_PER_FAULT):
                write(group, history, rng.choice(group.running), key, f"{fault}/{number}")
                for node in rng.sample(group.running, len(group.running)):
                    read(group, history, node, key, rng.choice(methods))
    return history.operations


@pytest.mark.parametrize("seed", seed_parameters(1, 5))
def test_default_reads_are_linearizable(seed):
    operations = run(seed, DEFAULT_READS)
    check_config(operations).require_ok()
    outcomes = Counter(one.outcome for one in operations if one.kind == GET)
    assert outcomes[OK] > 50 and outcomes[FAILED], outcomes


def test_the_check_rejects_reads_of_the_local_copy():
    operations = run(0, [lambda config, key: config.get(key, max_age=math.inf)])
    assert check_config(operations).verdict == VIOLATION
