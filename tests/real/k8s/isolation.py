"""Confines a cluster to its own namespaces, cgroups and directory, and checks that the machine is unchanged."""

import contextlib
import os
import socket
import subprocess
import time
from collections.abc import Iterator, Mapping
from pathlib import Path

#: All processes in these namespaces end with the first one. The network has no route to the outside.
_UNSHARE = ["unshare", "--pid", "--fork", "--kill-child", "--mount", "--mount-proc", "--net", "--ipc", "--cgroup"]
#: Where Kubernetes and containerd create files by default.
_DIRECTORIES = ("/", "/etc", "/opt", "/run", "/usr/libexec", "/var/lib", "/var/log")
_CGROUPS = Path("/sys/fs/cgroup")


def own_cgroups() -> dict[str, Path]:
    """Return this process's cgroup in each version 1 hierarchy, by its controllers."""
    rows = [line.split(":", 2) for line in Path("/proc/self/cgroup").read_text().splitlines()]
    return {name: _mount_point(name) / path.lstrip("/") for _, name, path in rows if name}


def _mount_point(controllers: str) -> Path:
    return _CGROUPS / controllers.removeprefix("name=")


def run(command: list[str], directory: Path, environment: Mapping[str, str]) -> int:
    """Run `command` in new namespaces, and return its exit code. The command must first call `protect_machine`.

    Raises AssertionError if anything outside the namespaces and `directory` has changed.
    """
    before = _machine_state()
    with _child_cgroups(directory.name) as cgroups:

        def enter() -> None:
            for cgroup in cgroups:
                (cgroup / "cgroup.procs").write_text("0")

        confined = ["setpriv", "--pdeathsig", "KILL", *_UNSHARE, *command]
        code = subprocess.run(confined, env=environment, preexec_fn=enter, check=False).returncode
    check_unchanged(before, _machine_state())
    return code


def protect_machine(directory: Path) -> None:
    """Make all file systems but `directory` read-only, and hide the cgroups above this process's own."""
    assert os.getpid() == 1, "this process needs namespaces of its own"
    mounts = {line.split()[4] for line in Path("/proc/self/mountinfo").read_text().splitlines()}
    _mount("--bind", directory, directory)
    for path in sorted(mounts):
        if not path.startswith(("/proc", "/dev/pts", f"{_CGROUPS}/")):
            _mount("-o", "remount,bind,ro", path)
    _mount("-t", "tmpfs", "tmpfs", _CGROUPS)
    for controllers in own_cgroups():
        _mount_point(controllers).mkdir()
        _mount("-t", "cgroup", "-o", controllers, "cgroup", _mount_point(controllers))


def check_unchanged(before: Mapping[str, object], after: Mapping[str, object]) -> None:
    changed = [
        f"{name}: {before.get(name)!r} became {after.get(name)!r}"
        for name in sorted({*before, *after})
        if before.get(name) != after.get(name)
    ]
    assert not changed, "\n".join(["the machine changed during the run:", *changed])


def _machine_state() -> dict[str, object]:
    state: dict[str, object] = {"interfaces": socket.if_nameindex()}
    settings = [path for path in Path("/proc/sys").rglob("*") if path.is_file() and path.stat().st_mode & 0o200]
    for path in (*settings, Path("/proc/self/mountinfo"), Path("/proc/net/route")):
        with contextlib.suppress(OSError):  # some settings are write-only
            state[str(path)] = path.read_bytes()
    state.pop("/proc/sys/kernel/ns_last_pid", None)  # a counter
    for path in (*map(Path, _DIRECTORIES), *own_cgroups().values()):
        state[str(path)] = sorted(each.name for each in path.glob("*"))
    return state


@contextlib.contextmanager
def _child_cgroups(name: str) -> Iterator[list[Path]]:
    """Create a cgroup in each hierarchy. runc leaves cgroups behind, which are then below these."""
    created = []
    try:
        for parent in own_cgroups().values():
            (parent / name).mkdir()
            created.append(parent / name)
            for setting in ("cpuset.cpus", "cpuset.mems"):
                if (parent / setting).exists():
                    (parent / name / setting).write_text((parent / setting).read_text())
        yield created
    finally:
        for cgroup in created:
            for path, _, _ in os.walk(cgroup, topdown=False):
                _remove_cgroup(path)


def _remove_cgroup(path: str) -> None:
    for _ in range(100):
        with contextlib.suppress(OSError):  # its processes are still exiting
            return os.rmdir(path)
        time.sleep(0.1)
    return os.rmdir(path)


def _mount(*arguments: str | Path) -> None:
    subprocess.run(["mount", "--no-mtab", *arguments], check=True)
