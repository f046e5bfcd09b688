"""Reports files that a running member has lost. The member continues, because its memory may be the only copy.

The check covers the log segments, the newest snapshot, the register file and the `identity` file. They must exist and
must not be empty, and the segment that the member appends to must not have been replaced. The loss of that segment is
noticed within about 2 s. Two of the other files are examined each second.
"""

from coord._consensus.advice import how_to_rescue_data
from coord._consensus.storage.needed_files import FileCheck
from coord._logs.logs import Log
from coord._member.state import ReplicaState
from coord._reporting.member_problems import describe_missing_files

_log = Log("coord.wal")

#: The names must fit into a status report, and a few of them show what has happened.
_NAMES_MAX = 3


def update_missing_files(replica: ReplicaState, check: FileCheck, path: str) -> None:
    """Update `replica.missing_files`, and log when a loss starts or ends. The driver calls this about once a second."""
    if replica.failure is not None:
        return
    name = replica.identity.name
    missing = check.find_missing()
    if len(missing) > _NAMES_MAX:
        missing[_NAMES_MAX:] = [f"and {len(missing) - _NAMES_MAX} more"]
    if missing and not replica.missing_files:
        remedy = how_to_rescue_data(replica.deployment, name, replica.address)
        _log.error("%s: data_dir %s is incomplete. %s %s", name, path, describe_missing_files(name, missing), remedy)
    elif replica.missing_files and not missing:
        _log.info("%s: data_dir %s is complete again", name, path)
    replica.missing_files = missing
