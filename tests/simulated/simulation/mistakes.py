"""Mistakes put back in, one at a time: the proof that the simulation would see them.

Each is what some known system once shipped, or what this one had before it was found. A mutant rewrites a few words of
some functions; if the words are no longer there, applying it fails, so the table cannot silently come to test nothing.
What must not live here: the mistakes themselves, which are in one table for each layer; how many seeds it takes to find
them (`mutants`).
"""

from __future__ import annotations

from simulation.mistakes_consensus import CONSENSUS
from simulation.mistakes_follower_commit import FOLLOWER_COMMIT
from simulation.mistakes_locks import LOCKS
from simulation.mistakes_members import MEMBERS
from simulation.mistakes_service import SERVICE
from simulation.mistakes_silence import SILENCE
from simulation.mistakes_storage import STORAGE
from simulation.mutation import Mutant, applied

MUTANTS: list[Mutant] = [*CONSENSUS, *FOLLOWER_COMMIT, *STORAGE, *SERVICE, *LOCKS, *MEMBERS, *SILENCE]

__all__ = ["MUTANTS", "Mutant", "applied"]
