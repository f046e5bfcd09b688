"""Hypothesis strategies for histories of the state machine."""

import random

import msgpack
from hypothesis import strategies as st

from coord._consensus.machine import commands
from coord._consensus.machine.limits import Limits
from pure.machine.histories import Historian
from pure.machine.replay import Entries

MAX = (1 << 63) - 1

numbers = st.sampled_from([-(1 << 63), -2, -1, 0, 1, 2, 7, 1024, MAX, (1 << 64) - 1]) | st.integers(-10, 1 << 64 - 1)
fields = st.recursive(
    st.none()
    | st.booleans()
    | numbers
    | st.floats()
    | st.binary(max_size=9)
    | st.text(max_size=5)
    | st.just("k" * 513),
    lambda inner: st.lists(inner, max_size=4) | st.dictionaries(st.text(max_size=2), inner, max_size=2),
    max_leaves=12,
)
operations = st.sampled_from([0, 1, 2, 3, 4, 5, 16, 32, 33, 34, 48, 55, 56, 57, 58, 127, -1, MAX])
shaped = st.tuples(operations, st.lists(fields, max_size=8)).map(lambda made: msgpack.packb([made[0], *made[1]]))


@st.composite
def histories(draw: st.DrawFn) -> Entries:
    """Generate a random history in which some commands are replaced by arbitrary bytes and the clock jumps."""
    rng = random.Random(draw(st.integers(0, 1 << 32)))
    historian = Historian(rng, locks=draw(st.sampled_from([1, 10])), newest=draw(st.booleans()))
    entries = [
        (entry.index, entry.term, entry.time, entry.payload) for entry in historian.entries(draw(st.integers(1, 80)))
    ]
    for _ in range(draw(st.integers(0, 12))):
        at = draw(st.integers(0, len(entries) - 1))
        index, term, time, payload = entries[at]
        what = draw(st.sampled_from(["bytes", "shaped", "changed", "time", "limits", "report"]))
        if what == "bytes":
            payload = draw(st.binary(max_size=40) | st.just(b"\x91" * 3000) | st.just(b"\xdd\xff\xff\xff\xff"))
        elif what == "shaped":
            payload = draw(shaped)
        elif what == "changed" and payload:
            changed = bytearray(payload)
            changed[draw(st.integers(0, len(payload) - 1))] ^= draw(st.integers(1, 255))
            payload = bytes(changed)
        elif what == "limits":
            payload = commands.set_limits(Limits(value_bytes=draw(st.integers(1, 100))), draw(st.integers(0, index)))
        elif what == "report":
            payload = commands.report_hash(draw(st.sampled_from(["a", "é"])), index, draw(st.integers(0, 9)))
        else:
            time = draw(st.sampled_from([0, time + 50, MAX]))
        entries[at] = (index, term, time, payload)
    return entries
