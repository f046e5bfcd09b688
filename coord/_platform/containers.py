"""Detects container platforms, and a directory that belongs to one container, so that a release deletes it.

Also recognizes local file systems.
"""

import os
import re
from collections.abc import Mapping
from typing import NamedTuple

from coord._platform.files import read_bytes
from coord._platform.interrupts import reraise_interrupt

#: The platforms that overlap or scale containers, each by a variable that it sets in them.
_PLATFORMS = {
    "K_SERVICE": "Cloud Run or Knative",
    "CLOUD_RUN_JOB": "Cloud Run",
    "KUBERNETES_SERVICE_HOST": "Kubernetes",
    "ECS_CONTAINER_METADATA_URI_V4": "ECS",
    "NOMAD_ALLOC_ID": "Nomad",
    "FLY_MACHINE_ID": "Fly.io",
    "RENDER_INSTANCE_ID": "Render",
    "RAILWAY_REPLICA_ID": "Railway",
    "DYNO": "Heroku",
}
#: Container runtimes set no variable, but create these files.
_MARKERS = {"/.dockerenv": "Docker", "/run/.containerenv": "Podman"}
_MOUNTS = "/proc/self/mountinfo"
_EPHEMERAL_TYPES = ("overlay", "fuse.fuse-overlayfs", "tmpfs")
#: File systems whose unsynced writes stay in this kernel's page cache, and that no other machine can mount meanwhile.
_LOCAL_TYPES = ("ext3", "ext4", "xfs", "btrfs", "f2fs", "zfs", "overlay", "tmpfs")


class _Mount(NamedTuple):
    #: The mounted directory within its file system.
    source: str
    path: str
    kind: str


def scaling_platform(environment: Mapping[str, str] = os.environ) -> str:
    """Return the name of the platform if it may run several copies of this container, and otherwise ""."""
    return next((name for variable, name in _PLATFORMS.items() if environment.get(variable)), "")


def detected(environment: Mapping[str, str] = os.environ) -> str:
    """Return the name of this container's platform or runtime, or "" if there is no sign of a container."""
    return scaling_platform(environment) or next((name for path, name in _MARKERS.items() if os.path.exists(path)), "")


def ephemeral_platform(directory: str, environment: Mapping[str, str] = os.environ) -> str:
    """Return the name of the container platform if `directory` is not on a persistent volume, and otherwise ""."""
    platform, container = scaling_platform(environment), detected(environment)
    if not container or (mount := _mount_of(os.path.realpath(directory))) is None:
        return platform
    if mount.kind in _EPHEMERAL_TYPES or "/kubernetes.io~empty-dir/" in mount.source:
        return container
    # A marker proves less than a variable: it also exists on a virtual machine whose disk was built from an image.
    # Heroku has no volumes.
    return platform if mount.path == "/" or platform == "Heroku" else ""


def is_on_volume(directory: str, environment: Mapping[str, str] = os.environ) -> bool:
    """Return whether `directory` is known to be on a persistent volume of a container."""
    if not detected(environment) or ephemeral_platform(directory, environment):
        return False
    mount = _mount_of(os.path.realpath(directory))
    return mount is not None and mount.path != "/"


def is_on_local_file_system(directory: str) -> bool:
    """Return whether `directory` is known to be on a local file system. Only Linux provides that information."""
    mount = _mount_of(os.path.realpath(directory))
    return mount is not None and mount.kind in _LOCAL_TYPES


def _mount_of(directory: str) -> _Mount | None:
    try:
        lines = [line.split(b" ") for line in read_bytes(_MOUNTS).split(b"\n") if line]
        mounts = [_Mount(_path(line[3]), _path(line[4]), _path(line[line.index(b"-") + 1])) for line in lines]
    except (OSError, ValueError, IndexError) as error:
        reraise_interrupt(error)
        return None
    above = [mount for mount in mounts if f"{directory}/".startswith(f"{mount.path.rstrip('/')}/")]
    # A later mount hides an earlier one at the same path.
    return max(reversed(above), key=lambda mount: len(mount.path), default=None)


def _path(field: bytes) -> str:
    return os.fsdecode(re.sub(rb"\\([0-7]{3})", lambda escape: bytes([int(escape[1], 8)]), field))
