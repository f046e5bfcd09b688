"""Target `locks`: the state machine agrees with the reference model, including on TTLs, cached locks and revocations.

The bytes make the choices of a random history, which consists mostly of lock commands.
"""

import random
from itertools import takewhile

from pure.fuzz.chooser import Chooser
from pure.machine.comparison import compare_entries
from pure.machine.histories import Historian, newest_machine

#: Keeps an instrumented input well below the time limit of `bounds`.
_ENTRIES_MAX = 70


def seeds() -> list[bytes]:
    return [random.Random(seed).randbytes(2000) for seed in range(8)]


def run(data: bytes) -> None:
    chooser = Chooser(data)
    entries = Historian(chooser, locks=10, newest=True).entries(_ENTRIES_MAX)
    compare_entries(takewhile(lambda entry: chooser.left >= 0, entries), newest_machine())
