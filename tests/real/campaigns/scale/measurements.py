"""Measures the cost of a large state and a long log on member processes.

Each measurement asserts that states are equal, and that a snapshot was taken or transferred. Times are only returned.
"""

import gc
import time
from collections.abc import Callable, Mapping
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple

import coord
from coord._consensus.machine.state_machine import Machine
from coord._consensus.machine.state_snapshot import read_state
from real.campaigns.measuring import resident_bytes
from real.campaigns.parent import ScriptProcess
from real.campaigns.scale.seed import KEYS_MAX, SESSION, STATE_BYTES_MAX, Past, filled, put_command
from support.checkout import ROOT, search_path

HEAD = ["measured", "result"]
LOAD_TIMEOUT = 300.0

Lines = list[tuple[str, str]]


class Scale(NamedTuple):
    """The size of the state and of the log."""

    keys: int
    #: Entries after the last snapshot, at a restart.
    entries: int


FULL = Scale(1_000_000, 100_000)
SMALL = Scale(3_000, 400)


class Measurement(NamedTuple):
    name: str
    measure: Callable[[Path, Scale], Lines]


class Running(ScriptProcess):
    """A member's process, with timeouts that are long enough for a large state."""

    def __init__(self, name: str, directory: Path, addresses: Mapping[str, str], options: dict[str, Any]) -> None:
        settings = {"directory": str(directory), "addresses": addresses, "options": options}
        # Not forked, because the measurements include the process's start and its memory.
        super().__init__(Path(__file__).with_name("member.py"), name, directory.parent, forked=False, **settings)
        # Variables such as PYTHONDONTWRITEBYTECODE would distort the measurements.
        self.prefix = ["env", "-i", f"PYTHONPATH={search_path(ROOT)}", "PATH=/usr/bin:/bin"]
        self.launch()
        self.begun = time.perf_counter()

    def __enter__(self) -> Running:
        return self

    def __exit__(self, *error: object) -> None:
        self.close()

    def wait(self) -> float:
        """Wait until the member has started. Returns the seconds that took, without the interpreter's own start."""
        self._started.result(LOAD_TIMEOUT)
        return self.measurements()["started"]

    def call(self, do: str, **arguments: Any) -> Any:
        return self.ask(do, **arguments).result(LOAD_TIMEOUT)

    def measurements(self) -> dict[str, Any]:
        return self.call("measurements")

    def until(self, true: Callable[[dict[str, Any]], bool], what: str) -> tuple[dict[str, Any], float]:
        """Poll the measurements until they satisfy the condition. Returns them, and the time."""
        deadline = time.perf_counter() + LOAD_TIMEOUT
        while time.perf_counter() < deadline:
            found = self.measurements()
            if true(found):
                return found, time.perf_counter()
            time.sleep(0.05)
        raise AssertionError(f"gave up waiting for {what} after {LOAD_TIMEOUT:g} s: {found}")


def options_of(scale: Scale, **others: Any) -> dict[str, Any]:
    return {
        "max_keys": KEYS_MAX,
        "max_state_bytes": STATE_BYTES_MAX,
        "snapshot_entries": 1 << 30,
        "snapshot_bytes": 1 << 40,
        **others,
    }


def addresses_of(place: Path, names: str) -> dict[str, str]:
    return {name: f"ipc://{place}/{name}.socket" for name in names}


def ms(seconds: float) -> str:
    return f"{seconds * 1000:.1f} ms"


def check_equal(members: list[Running]) -> None:
    """Check that the states become equal. Polls, because the group occasionally appends entries of its own."""
    deadline = time.perf_counter() + LOAD_TIMEOUT
    while len(hashes := {member.call("hash") for member in members}) > 1:
        assert time.perf_counter() < deadline, f"the members' states differ: {hashes}"


def longest_iteration(found: dict[str, Any]) -> str:
    return f"{ms(found['turn'])}, of which at work {ms(found['work'])}"


# ---------------------------------------------------------------------------------------------------------------------


def state(place: Path, scale: Scale) -> Lines:
    """Keys in memory, in one process: no disk, no network."""
    applies: list[float] = []
    collections: list[float] = []
    began = 0.0

    def apply(machine: Machine, payload: bytes) -> None:
        begun = time.perf_counter()
        machine.apply(machine.applied_index + 1, 1, 1, payload)
        applies.append(time.perf_counter() - begun)

    def note(phase: str, info: dict[str, int]) -> None:
        nonlocal began
        if phase == "start":
            began = time.perf_counter()
        else:
            collections.append(time.perf_counter() - began)

    gc.callbacks.append(note)
    before = resident_bytes()
    try:
        machine = filled(scale.keys, apply)
    finally:
        gc.callbacks.remove(note)
    each = (resident_bytes() - before - 32 * scale.keys) / scale.keys
    assert len(machine.store) == scale.keys
    begun = time.perf_counter()
    cut = machine.capture()
    cutting = time.perf_counter() - begun
    begun = time.perf_counter()
    chunks = list(cut.chunks())
    encoding = time.perf_counter() - begun
    machine.apply(machine.applied_index + 1, 1, 1, put_command(scale.keys + 1, "another", b"value"))
    assert b"".join(cut.chunks()) == b"".join(chunks), "a later command changed the captured snapshot"
    begun = time.perf_counter()
    state = read_state(chunks)
    reading = time.perf_counter() - begun
    assert state.digest() == cut.state_hash
    restored = Machine()
    restored.install(state)
    assert b"".join(restored.capture().chunks()) == b"".join(chunks), (
        "a snapshot of the restored state has different bytes"
    )
    assert restored.sessions[SESSION].replies.keys() == {scale.keys}
    return [
        ("memory of a key of 20 and a value of 128 bytes", f"{each:.0f} bytes"),
        ("a put, on average", f"{sum(applies) / len(applies) * 1e6:.1f} µs"),
        ("a put, the longest", ms(max(applies))),
        ("a garbage collection, the longest", ms(max(collections, default=0.0))),
        ("the state as bytes", f"{sum(map(len, chunks)) / 1e6:.1f} MB"),
        ("to cut it, on the loop's thread", ms(cutting)),
        ("to encode it", f"{encoding:.1f} s"),
        ("to read it back", f"{reading:.1f} s"),
    ]


def taking(place: Path, scale: Scale) -> Lines:
    """A single member takes a snapshot during continuous writes."""
    every = 1_000 if scale.keys > 100_000 else 100
    options = options_of(scale, snapshot_entries=every)
    past = Past(filled(scale.keys), scale.keys)
    past.write("a", place / "a", {"a": ""}, coord.Options(**options))
    with Running("a", place / "a", {"a": ""}, options) as member:
        started = member.wait()
        assert member.measurements()["keys"] == scale.keys
        member.call("begin")
        member.call("write")
        wanted = 100 if scale.keys > 100_000 else 10
        idle, _ = member.until(lambda found: found["writes"] >= wanted, "the first writes")
        member.call("stop_writing")
        member.call("begin")
        taken = member.measurements()["taken"]
        begun = time.perf_counter()
        member.call("write")
        busy, ended = member.until(lambda found: found["taken"] > taken, "a new snapshot")
        member.call("stop_writing")
    return [
        ("start with it, to serving", f"{started:.1f} s"),
        ("memory of the process", f"{busy['memory'] / 1e6:.0f} MB"),
        ("the longest loop iteration, before", longest_iteration(idle)),
        ("a write, median and longest, before", f"{ms(idle['median'])}, {ms(idle['latency'])}"),
        (f"until a snapshot is written, from up to {every} writes before", f"{ended - begun:.1f} s"),
        ("the longest loop iteration, meanwhile", longest_iteration(busy)),
        ("a garbage collection, the longest", ms(busy["collection"])),
        ("a write, median and longest, meanwhile", f"{ms(busy['median'])}, {ms(busy['latency'])}"),
    ]


def catching_up(place: Path, scale: Scale) -> Lines:
    """An empty member catches up with two full members, and its watch receives every key."""
    options = options_of(scale)
    addresses = addresses_of(place, "abc")
    past = Past(filled(scale.keys), scale.keys)
    for name in "ab":
        past.write(name, place / name, addresses, coord.Options(**options))
    with ExitStack() as stack:
        a, b = (stack.enter_context(Running(name, place / name, addresses, options)) for name in "ab")
        first, other = a, b
        for member in (a, b):
            member.wait()
        found, _ = a.until(lambda found: found["leader"] is not None, "a leader")
        if found["leader"] == "b":
            first, other = b, a
        first.call("write")
        first.call("begin")
        c = stack.enter_context(Running("c", place / "c", addresses, options))
        begun = c.begun
        c.wait()
        c.call("begin")
        c.call("watch")
        installed, at = c.until(lambda found: found["installed"] > 0, "an installed snapshot")
        told, told_at = c.until(lambda found: found["told"] >= scale.keys, "the watch to deliver every key")
        first.call("stop_writing")
        leading = first.measurements()
        c.until(lambda found: found["applied"] >= leading["applied"], "the member to catch up")
        last = first.measurements()["applied"]
        c.until(lambda found: found["applied"] >= last, "the member to catch up")
        check_equal([first, other, c])
        assert installed["keys"] >= scale.keys
    return [
        ("a new member, from its process's start to the state installed", f"{at - begun:.1f} s"),
        ("its longest loop iteration until then", longest_iteration(installed)),
        ("until its watch has heard of every key", f"{told_at - begun:.1f} s"),
        ("its longest loop iteration until then, watch included", longest_iteration(told)),
        ("its memory", f"{told['memory'] / 1e6:.0f} MB"),
        ("its longest garbage collection", ms(told["collection"])),
        ("meanwhile the leader's longest loop iteration", longest_iteration(leading)),
        ("and a write there, median and longest", f"{ms(leading['median'])}, {ms(leading['latency'])}"),
    ]


def serves(last_index: int, found: dict[str, Any]) -> bool:
    """Return whether the member has applied its log, and a later entry from a leader."""
    return found["applied"] > last_index and found["leader"] is not None


def restarting(place: Path, scale: Scale) -> Lines:
    """Restart with a small state and many log entries after the last snapshot."""
    lines: Lines = []
    keys = 1000
    options = options_of(scale)
    for together in (1, 64):
        past = Past(filled(keys), keys, entries=scale.entries, together=together)
        for names in ("a", "abc"):
            where = place / f"{names}{together}"
            addresses = addresses_of(place, names) if len(names) > 1 else {"a": ""}
            for name in names:
                past.write(name, where / name, addresses, coord.Options(**options))
            members = [Running(name, where / name, addresses, options) for name in names]
            try:
                begun = [member.wait() for member in members]
                worked = [member.measurements()["processor"] for member in members]
                for member in members:
                    found, at = member.until(partial(serves, past.last_index), "serving")
                    assert found["keys"] == keys
                check_equal(members)
            finally:
                for member in members:
                    member.kill()
            serving = max(begun) if len(names) == 1 else at - members[0].begun
            what = "recovered, applied and serving" if len(names) == 1 else "with the processes' start and an election"
            lines.append(
                (f"{scale.entries} entries, {together} in a batch, group of {len(names)}: {what}", f"{serving:.2f} s")
            )
            own = f"{max(begun):.2f} s, and {max(worked):.2f} s of a processor"
            lines.append(("    of that, a member's own start", own))
    return lines


ALL = [
    Measurement("state in memory", state),
    Measurement("taking a snapshot", taking),
    Measurement("catching up", catching_up),
    Measurement("restarting", restarting),
]
