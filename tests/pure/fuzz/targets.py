"""The fuzzing targets by name, each with the modules of `coord` whose coverage guides the fuzzer.

A target is a module in this directory. Its `run` takes bytes and raises on any undocumented behaviour, and its `seeds`
returns the initial inputs.
"""

from pathlib import Path

from support.checkout import ROOT

#: Beginnings of module names, without "coord." and "_consensus.".
TARGETS = {
    "frames": ("wire", "raft.batch", "raft.membership", "machine.command", "machine.replies"),
    "log": ("storage", "raft.batch", "raft.membership", "raft.initial_state", "raft.log"),
    "snapshot": ("storage.snapshots", "machine"),
    "core": ("raft",),
    "clients": ("_member", "machine", "security", "wire"),
    "locks": ("machine",),
}


def kept(target: str) -> list[bytes]:
    """Return the inputs of `target` in `corpus.txt`. Each once caused a failure or reached new code."""
    lines = Path(__file__).with_name("corpus.txt").read_text(encoding="ascii").splitlines()
    return [bytes.fromhex(line.partition(": ")[2]) for line in lines if line.startswith(f"{target}: ")]


def others(target: str) -> list[str]:
    """Return the modules of `coord` that are not instrumented. Instrumenting all takes three times as long."""
    modules = [path.relative_to(ROOT / "coord").with_suffix("").parts for path in (ROOT / "coord").rglob("*.py")]
    names = [".".join(part for part in parts if part != "__init__") for parts in modules]
    unrelated = (name for name in names if not name.removeprefix("_consensus.").startswith(TARGETS[target]))
    return ["coord", *(f"coord.{name}" for name in unrelated if name)]
