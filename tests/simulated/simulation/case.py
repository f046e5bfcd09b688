"""A reproducible simulation: a seed, overrides of its knobs, and the faults to inject.

A case converts to and from a command line, so that a failure can be replayed and shrunk.
"""

import hashlib
import re
from collections.abc import Callable
from dataclasses import dataclass, fields, replace
from typing import Any

from simulated.simulation.knobs import Knobs, draw
from simulated.simulation.simulator import FaultId, GroupSimulation

#: Nested knobs have one of these prefixes, as in `conditions.loss`.
_PARTS = ("conditions", "hardware")


@dataclass(frozen=True)
class Case:
    seed: int
    #: Pairs of a knob and its value, such as `conditions.loss` and 0.0.
    changes: tuple[tuple[str, Any], ...] = ()
    #: The faults to inject, or None for all.
    kept: frozenset[FaultId] | None = None

    def knobs(self) -> Knobs:
        knobs = draw(self.seed)
        for name, value in self.changes:
            part, _, inner = name.rpartition(".")
            setattr(getattr(knobs, part) if part in _PARTS else knobs, inner, value)
        return knobs

    def build(self, trace: Callable[[str], None] | None = None) -> GroupSimulation:
        return GroupSimulation(self.seed, self.knobs(), trace, kept=self.kept)

    def run(self, trace: Callable[[str], None] | None = None) -> GroupSimulation:
        """Run the simulation. If a check fails, add the command that replays it to the AssertionError."""
        sim = self.build(trace)
        try:
            sim.run()
        except AssertionError as error:
            error.args = (f"{error}\n  replay: {self.command()} --trace",)
            raise
        return sim

    def command(self) -> str:
        words = [f"python tests simulation --seed {self.seed}"]
        words += [f"--set {name}={value}" for name, value in self.changes]
        if self.kept is not None:
            faults = ",".join(f"{kind.replace(' ', '_')}:{number}" for kind, number in sorted(self.kept))
            words.append(f"--only '{faults}'")
        return " ".join(words)

    def with_change(self, name: str, value: Any) -> Case:
        changes = {**dict(self.changes), name: value}
        return replace(self, changes=tuple(sorted(changes.items())))

    def trace_hash(self) -> str:
        """Return a hash of the whole trace. Two runs have the same hash only if their events are identical."""
        hashed = hashlib.sha256()
        self.run(lambda line: hashed.update(line.encode()))
        return hashed.hexdigest()


def read_case(seed: int, settings: list[str], only: str | None) -> Case:
    """Parse the arguments that `Case.command` produces. Raise ValueError for an invalid knob or fault."""
    case = Case(seed)
    for setting in settings:
        name, _, text = setting.partition("=")
        case = case.with_change(name, _read_value(name, text))
    if only is not None:
        faults = [fault.rpartition(":") for fault in only.split(",") if fault]
        case = replace(case, kept=frozenset((kind.replace("_", " "), int(number)) for kind, _, number in faults))
    return case


def _read_value(name: str, text: str) -> Any:
    usual: Any = Knobs()
    part, _, inner = name.rpartition(".")
    usual = getattr(usual, part) if part in _PARTS else usual
    if inner not in {field.name for field in fields(usual)}:
        raise ValueError(f"{name!r} is not a knob")
    value = getattr(usual, inner)
    if isinstance(value, bool):
        return text == "True"
    if isinstance(value, int):
        return int(text)
    if isinstance(value, float):
        return float(text)
    raise ValueError(f"{name!r} cannot be set: it is a {type(value).__name__}")


def kind_of(error: AssertionError) -> str:
    """Return the failure without member names and times, so that the failure of a shrunk case can be compared."""
    message = str(error).partition("\n")[0]
    message = re.sub(r"^at [0-9.]+: (\w: )?", "", message)
    return f"{type(error).__name__} {re.sub(r'[0-9.]+|[abcde]', '#', message)[:40]}"
