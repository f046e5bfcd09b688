"""The seed that catches each mutant, recorded so that the test run does not have to search for it.

`python tests mutants --record` writes the file.
"""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING, NamedTuple

if TYPE_CHECKING:
    from simulated.simulation.mutation import Mutant

FILE = Path(__file__).with_name("CAUGHT.txt")


class Catch(NamedTuple):
    seed: int
    #: An upper limit on the chaos phase, in simulated seconds. The mutant is caught by then.
    chaos_seconds: float


def read() -> dict[str, Catch]:
    """Return the recorded catches by mutant name."""
    caught = {}
    for line in FILE.read_text(encoding="utf-8").splitlines():
        seed, chaos_seconds, name = line.split(maxsplit=2)
        caught[name] = Catch(int(seed), float(chaos_seconds))
    return caught


def write(caught: dict[str, Catch]) -> None:
    """Write one line per mutant, so that independent changes merge."""
    lines = [f"{catch.seed} {catch.chaos_seconds:g} {name}\n" for name, catch in caught.items()]
    FILE.write_text("".join(lines), encoding="utf-8")


def together(mutants: list[Mutant], catches: dict[str, Catch]) -> dict[str, Catch]:
    """Order `catches` like `mutants`, and give mutants that share a simulation the longest of their chaos phases."""
    latest: dict[tuple[object, ...], float] = {}
    simulations = {mutant.name: (mutant.profile, mutant.scenario, catches[mutant.name].seed) for mutant in mutants}
    for name, sim in simulations.items():
        latest[sim] = max(latest.get(sim, 0.0), catches[name].chaos_seconds)
    return {name: Catch(catches[name].seed, latest[sim]) for name, sim in simulations.items()}
