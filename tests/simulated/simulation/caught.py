"""Where each mistake was last caught: there it is tried first, so that every run of the tests can catch them all.

`python tests mutants --record` writes the file.
"""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING, NamedTuple

if TYPE_CHECKING:
    from simulation.mutation import Mutant

FILE = Path(__file__).with_name("CAUGHT.txt")


class Catch(NamedTuple):
    seed: int
    #: When peace begins in that world, if not sooner: by then the mistake has shown.
    peace: float


def read() -> dict[str, Catch]:
    """By the name of the mistake."""
    caught = {}
    for line in FILE.read_text(encoding="utf-8").splitlines():
        seed, peace, name = line.split(maxsplit=2)
        caught[name] = Catch(int(seed), float(peace))
    return caught


def write(caught: dict[str, Catch]) -> None:
    """One line for each, so that changes to different ones merge."""
    lines = [f"{catch.seed} {catch.peace:g} {name}\n" for name, catch in caught.items()]
    FILE.write_text("".join(lines), encoding="utf-8")


def together(mutants: list[Mutant], catches: dict[str, Catch]) -> dict[str, Catch]:
    """In the order of `mutants`; those that show in the same world share it, for as long as the last of them needs."""
    latest: dict[tuple[object, ...], float] = {}
    worlds = {mutant.name: (mutant.world, mutant.story, catches[mutant.name].seed) for mutant in mutants}
    for name, world in worlds.items():
        latest[world] = max(latest.get(world, 0.0), catches[name].peace)
    return {name: Catch(catches[name].seed, latest[world]) for name, world in worlds.items()}
