"""Which directories belong to one container."""

import pytest

from coord._platform import containers

MOUNTS = r"""
20 1 0:50 / / rw,relatime - {root} none rw
21 20 8:1 /var/lib/kubelet/pods/1/volumes/kubernetes.io~empty-dir/state /scratch rw - ext4 /dev/sda1 rw
22 20 8:16 / /data rw shared:5 master:1 - ext4 /dev/sdb rw
23 22 0:51 / /data/memory rw - tmpfs tmpfs rw
24 20 8:32 / /my\040volume rw - xfs /dev/sdc rw
25 20 0:52 / /covered rw - tmpfs tmpfs rw
26 25 8:48 / /covered rw - ext4 /dev/sdd rw
""".lstrip()
KUBERNETES = {"KUBERNETES_SERVICE_HOST": "10.0.0.1"}


@pytest.mark.parametrize(
    ("directory", "environment", "marker", "root", "platform"),
    [
        ("/app/shared", KUBERNETES, False, "overlay", "Kubernetes"),
        ("/scratch/coord", KUBERNETES, False, "overlay", "Kubernetes"),
        ("/data/memory", KUBERNETES, False, "overlay", "Kubernetes"),
        ("/database", KUBERNETES, False, "overlay", "Kubernetes"),
        ("/data", KUBERNETES, False, "overlay", ""),
        ("/my volume/coord", KUBERNETES, False, "overlay", ""),
        ("/covered/coord", KUBERNETES, False, "overlay", ""),
        ("/app/shared", {"FLY_MACHINE_ID": "1"}, False, "ext4", "Fly.io"),
        ("/data", {"DYNO": "web.1"}, False, "ext4", "Heroku"),
        ("/app/shared", {}, True, "overlay", "Docker"),
        ("/data", {}, True, "overlay", ""),
        ("/app/shared", {}, True, "ext4", ""),
        ("/data/memory", {}, False, "overlay", ""),
    ],
)
def test_only_a_container_without_a_volume_is_reported(
    tmp_path, monkeypatch, directory, environment, marker, root, platform
):
    (tmp_path / "mounts").write_text(MOUNTS.format(root=root))
    monkeypatch.setattr(containers, "_MOUNTS", tmp_path / "mounts")
    monkeypatch.setattr(containers, "_MARKERS", {tmp_path: "Docker"} if marker else {})
    assert containers.ephemeral_platform(directory, environment) == platform


@pytest.mark.parametrize(
    ("directory", "marker", "root", "is_volume"),
    [
        ("/data/coord", True, "overlay", True),
        ("/data/memory", True, "overlay", False),
        ("/app/shared", True, "overlay", False),
        ("/app/shared", True, "ext4", False),
        ("/data/coord", False, "ext4", False),
    ],
)
def test_a_volume_is_a_persistent_mount_in_a_container(tmp_path, monkeypatch, directory, marker, root, is_volume):
    (tmp_path / "mounts").write_text(MOUNTS.format(root=root))
    monkeypatch.setattr(containers, "_MOUNTS", tmp_path / "mounts")
    monkeypatch.setattr(containers, "_MARKERS", {tmp_path: "Docker"} if marker else {})
    assert containers.is_on_volume(directory, {}) is is_volume
