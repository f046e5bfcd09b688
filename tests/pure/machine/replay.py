"""Replays entries on the state machine in another process, with another hash seed.

As a script, it answers each JSON line with a JSON line until its input ends.
"""

import hashlib
import json
import sys
from typing import Any

from coord._consensus.machine.state_machine import Machine
from coord._consensus.wire.version import NEWEST

#: (index, term, time, payload) of each entry.
Entries = list[tuple[int, int, int, bytes]]


def account(entries: Entries, cut_after: int) -> dict[str, Any]:
    """Return all results that must be deterministic.

    A second machine continues from a snapshot that is taken after `cut_after` entries.
    """
    machine, other = Machine(), Machine()
    machine.protocol = other.protocol = NEWEST
    replies, changes = [], hashlib.sha256()
    hashes = hashlib.sha256()
    for number, entry in enumerate(entries):
        if number == cut_after:
            other.restore(machine.capture().chunks())
        replies.append(repr(machine.apply(*entry)))
        if number >= cut_after:
            other.apply(*entry)
        hashes.update(b"%d;" % machine.state_hash)
        changes.update(repr((machine.take_changes(), machine.take_session_events(), machine.next_due())).encode())
    whole = b"".join(machine.capture().chunks())
    return {
        "state hash": machine.state_hash,
        "every state hash": hashes.hexdigest(),
        "replies": replies,
        "changes": changes.hexdigest(),
        "snapshot": hashlib.sha256(whole).hexdigest(),
        "state hash after a snapshot": other.state_hash,
        "snapshot after a snapshot": hashlib.sha256(b"".join(other.capture().chunks())).hexdigest(),
    }


def encode(entries: Entries, cut_after: int) -> str:
    return json.dumps([[[*numbers, payload.hex()] for *numbers, payload in entries], cut_after])


def main() -> None:
    for line in sys.stdin:
        rows, cut_after = json.loads(line)
        entries = [(index, term, time, bytes.fromhex(payload)) for index, term, time, payload in rows]
        print(json.dumps(account(entries, cut_after)), flush=True)


if __name__ == "__main__":
    main()
