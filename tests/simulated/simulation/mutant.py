"""Mistakes put back in, one at a time: the proof that the simulation would see them.

Each is what some known system once shipped, or what this one had before it was found. A mutant rewrites a few words of
some functions; if the words are no longer there, applying it fails, so the table cannot silently come to test nothing.
"""

from __future__ import annotations

from simulation.mutants_consensus import CONSENSUS
from simulation.mutants_follower_commit import FOLLOWER_COMMIT
from simulation.mutants_locks import LOCKS
from simulation.mutants_members import MEMBERS
from simulation.mutants_service import SERVICE
from simulation.mutants_silence import SILENCE
from simulation.mutants_storage import STORAGE
from simulation.mutation import Mutant, applied

MUTANTS: list[Mutant] = [*CONSENSUS, *FOLLOWER_COMMIT, *STORAGE, *SERVICE, *LOCKS, *MEMBERS, *SILENCE]

__all__ = ["MUTANTS", "Mutant", "applied"]
