"""Runs every fuzzing target on its seeds, its corpus, and a few mutations of both. Does not need atheris."""

import importlib
import random

import pytest

from pure.fuzz.bounds import bounded
from pure.fuzz.targets import TARGETS, kept, others
from support.sample_sizes import examples

#: The number of mutated inputs for each target, and the most mutations in one input.
EXAMPLES = examples(30)
CHANGES_MAX = 4
#: More generous than the fuzzer's limit, so that a busy machine passes. A really expensive input takes far longer.
SECONDS = 5.0


@pytest.mark.parametrize("name", TARGETS)
def test_replay(name: str) -> None:
    target = importlib.import_module(f"pure.fuzz.{name}")
    run, rng = bounded(target.run, SECONDS), random.Random(name)
    inputs = [*target.seeds(), *kept(name)]
    changed = [mutant(rng, rng.choice(inputs)) for _ in range(EXAMPLES)]
    for data in [b"", *inputs, *changed]:
        try:
            run(data)
        except Exception:
            print(f"{name}: {data.hex()}")  # a line for corpus.txt
            raise


@pytest.mark.parametrize("prefix", sorted({prefix for prefixes in TARGETS.values() for prefix in prefixes}))
def test_each_prefix_selects_modules_for_coverage(prefix: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(TARGETS, "none", ())
    monkeypatch.setitem(TARGETS, "one", (prefix,))
    assert set(others("one")) < set(others("none"))


def mutant(rng: random.Random, data: bytes) -> bytes:
    changed = bytearray(data)
    for _ in range(rng.randint(1, CHANGES_MAX)):
        at = rng.randrange(len(changed) + 1)
        changed[at : at + rng.choice((0, 1, 1, 1, 2))] = rng.choice((b"", b"\0", b"\xff", rng.randbytes(1)))
    return bytes(changed)
