"""All mutants: known bugs that are injected one at a time, to show that the simulation detects them.

Each is a bug that coord or another system once had. A mutant replaces some source text in a few functions. Applying it
fails if that text no longer exists.

Some mutants are omitted because another check makes them harmless: an incorrect checksum chain or record number (each
log segment has its own seed), a second vote for the same candidate, a late read response from an earlier leader, and
frames for a member that has lost its disk.
"""

from simulated.simulation.mutants_consensus import CONSENSUS
from simulated.simulation.mutants_follower_commit import FOLLOWER_COMMIT
from simulated.simulation.mutants_follower_reads import FOLLOWER_READS
from simulated.simulation.mutants_locks import LOCKS
from simulated.simulation.mutants_members import MEMBERS
from simulated.simulation.mutants_protocol import PROTOCOL
from simulated.simulation.mutants_service import SERVICE
from simulated.simulation.mutants_silence import SILENCE
from simulated.simulation.mutants_storage import STORAGE
from simulated.simulation.mutation import Mutant, applied

MUTANTS: list[Mutant] = [*CONSENSUS, *FOLLOWER_COMMIT, *STORAGE, *SERVICE, *LOCKS, *MEMBERS, *SILENCE, *PROTOCOL]
MUTANTS += FOLLOWER_READS

__all__ = ["MUTANTS", "Mutant", "applied"]
