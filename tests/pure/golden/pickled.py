"""Public objects that applications pickle. It uses only arguments that every release accepts.

To record a release, run this file with that release installed: `python pickled.py > pickles/RELEASE.txt`.
"""

import pickle

import coord


def samples() -> dict[str, object]:
    entry = coord.Entry("k", {"n": [1]}, 7, 4, 2, 9)
    member = coord.Member("a", "tcp://10.0.0.1:7400", True, True, 5, 1, 0.25, 77)
    holder = coord.Holder(*_values(coord.Holder))
    waiter = coord.WaiterInfo(*_values(coord.WaiterInfo))
    clients = {"worker-*": f"{coord.Keys('23' * 32).public.hex()} read=a/ write=b/"}
    return {
        "Entry": entry,
        "Event": coord.Event("put", "k", 1, 7),
        "Member": member,
        "Status": coord.Status("a", "g", "0" * 32, "leader", 2, "a", 9, 8, 10, 1, "f" * 16, (member,), True, 0.5, 1e9),
        "Leader": coord.Leader("a", 3, "value", 1.5),
        "LeaderChange": coord.LeaderChange(1e9, 2, "a", "x"),
        "LockInfo": coord.LockInfo("job", 1, (holder,), (waiter,), 0.5, "held"),
        "Options": coord.Options(default_timeout=7.0, max_sessions=55, snapshot_chunk_bytes=8192, fsync="inline"),
        "Keys": coord.Keys("17" * 32, members={"a": coord.Keys("17" * 32).public.hex()}, clients=clients),
        "Conflict": coord.Conflict("k is at revision 7", entry=entry),
        "Unavailable": coord.Unavailable("no leader", leader="a"),
        "JobRun": coord.JobRun("ran", "today", 5),
        "RegisterEntry": coord.RegisterEntry("v", 3),
        "TransactionStatus": coord.TransactionStatus("id", "committed", "a", 1.5, pending=("db@1",)),
        "Xid": coord.Xid(*coord.Xid._fields),
        "TransactionAborted": coord.TransactionAborted("deadlock", True),
    }


def _values(cls: type) -> list[str]:
    """Return each field's name as its value, so that a shifted value is noticed."""
    return list(cls.__dataclass_fields__)


if __name__ == "__main__":
    for name, sample in samples().items():
        print(name, pickle.dumps(sample, 4).hex())
