"""Keeps the import paths of earlier releases working, for programs and for pickles.

An old path imports the very module that has the new path, so classes keep their identity and `mock.patch` works.
"""

from __future__ import annotations

import sys
from collections.abc import Sequence
from functools import partial
from importlib import import_module
from importlib.machinery import ModuleSpec
from importlib.util import find_spec
from types import ModuleType

from coord._platform.assert_rewriting import spec_without_rewriting

#: The subpackages of `coord.cli`, and their modules that were directly in it in 0.2.0 or are named in a manual.
_CLI = {
    "cluster": "group keygen member node settings status",
    "connection": "in_process selection standby stopped",
    "data": "config register txn",
    "diagnostics": "bench checks dns_check doctor hash load measure monitoring wal",
    "jobs": "once once_connection once_ls shards",
    "locks": "child init lock run session supervisor",
    "recovery": "move move_target recover snapshot",
}
#: New paths by old path, both relative to `coord`. An entry also covers its submodules, and the longest match wins.
MOVED = {
    # 0.8.0: the modules that its pickles name
    "_features.guesses": "_features.usage.guesses",
    # 0.2.0 to 0.8.0
    **{f"cli.{name}": f"cli.{package}.{name}" for package, names in _CLI.items() for name in names.split()},
    # 0.2.0
    "api": "_features",
    "api.blocks": "_features.locks.blocks",
    "api.candidate": "_features.elections.candidate",
    "api.checks": "_features.usage.arguments",
    "api.config_map": "_features.config.config_map",
    "api.election": "_features.elections.election",
    "api.election_term": "_features.elections.term",
    "api.hold": "_features.locks.hold",
    "api.job_cleanup": "_features.jobs.cleanup",
    "api.job_keys": "_features.jobs.key_history",
    "api.job_records": "_features.jobs.records",
    "api.job_rules": "_features.jobs.rules",
    "api.job_run": "_features.jobs.invocation",
    "api.leadership": "_features.elections.leadership",
    "api.lock": "_features.locks.lock",
    "api.once": "_features.jobs.once",
    "api.schedule": "_features.jobs.schedule",
    "api.schedule_job": "_features.jobs.definition",
    "api.schedule_rules": "_features.jobs.plan",
    "api.schedule_timer": "_features.jobs.timer",
    "api.watching": "_features.config.watching",
    "backup": "_backends.backup",
    "calls": "_features.calls",
    "calls.lifecycle": "_process.coordinators.lifecycle",
    "cli.control": "cli.flags",
    "cli.demo.member": "cli.demo.worker",
    "cli.demo.screen": "cli.demo.story",
    "cli.json_values": "_features.config.json_values",
    "cli.remote": "cli.connection.in_process",
    "control": "_backends.control",
    "engine": "_client",
    "etcd": "_backends.etcd",
    "fencing": "_features.fencing",
    "machine": "_consensus.machine",
    "member": "_member",
    "member.jobs": "_reporting.job_index",
    "member.schedules": "_reporting.schedule_index",
    "member.shards": "_reporting.shard_index",
    "paxos": "_consensus.paxos",
    "raft": "_consensus.raft",
    "remote": "_client.remote",
    "runtime": "_backends",
    "security": "_consensus.security",
    "storage": "_consensus.storage",
    "system": "_platform",
    "system.shutdown": "_process.shutdown",
    "transactions": "_features.transactions",
    "wire": "_consensus.wire",
    "wire.job_summary": "_records.job_summary",
    "wire.schedule_summary": "_records.schedule_summary",
    "wire.shard_layout": "_records.shard_layout",
    "wire.shard_summary": "_records.shard_summary",
    "wire.timetable": "_records.timetable",
    # 0.1.0: the modules that its manual or its pickles name
    "api.config_writes": "_features.calls.config_writes",
    "api.status": "_features.calls.status",
    "config_map": "public",
    "coordinator": "public",
    "keys": "_consensus.security.keys",
    "leaders": "public",
    "leadership": "public",
    "lock": "public",
    "participants": "_features.transactions.participants",
    "rights": "_consensus.security.permissions",
    "storage.memory": "testing.memory_disk",
    "watch": "public",
}


def new_path(path: str) -> str | None:
    """Return the current path of the module `path`, or None if it has not moved."""
    package, _, inside = path.partition(".")
    old = inside if package == "coord" else ""
    while old and old not in MOVED:
        old = old.rpartition(".")[0]
    return f"coord.{MOVED[old]}{inside.removeprefix(old)}" if old else None


def moved_module(name: str, package: str = "coord") -> ModuleType:
    """Return the module that was `<package>.<name>`, or raise AttributeError."""
    if (path := f"{package}.{name}").removeprefix("coord.") not in MOVED:
        raise AttributeError(f"module {package!r} has no attribute {name!r}")
    return import_module(path)


class _OldPathImporter:
    def find_spec(self, name: str, path: Sequence[str] | None = None, target: object = None) -> ModuleSpec | None:
        new = new_path(name)
        if new is None:
            return spec_without_rewriting(name, path)  # this finder is also ahead of pytest's
        if find_spec(new) is None:
            return None
        return ModuleSpec(name, self)  # type: ignore[arg-type]  # importlib.abc.Loader is slow to import

    def create_module(self, spec: ModuleSpec) -> None:
        return None

    def exec_module(self, module: ModuleType) -> None:
        old = module.__name__
        new = sys.modules[old] = import_module(str(new_path(old)))
        if any(f"coord.{path}".startswith(f"{old}.") for path in MOVED):
            # For `from old import name`, Python searches only the new package, which some modules have left.
            vars(new)["__getattr__"] = partial(moved_module, package=old)


# It must come first, or Python would find a submodule's file in the new package, and load a second copy.
sys.meta_path.insert(0, _OldPathImporter())
