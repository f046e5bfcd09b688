"""Downloads the programs of a Kubernetes cluster into one directory, without installing anything."""

import os
import subprocess
from pathlib import Path

_CONDA = ["kubernetes-server=1.34", "kubernetes-node=1.34", "kubernetes-client=1.34", "coredns", "etcd"]
_DEBIAN = ["containerd", "runc", "containernetworking-plugins"]
#: The programs that the machine must already have.
REQUIRED = ["micromamba", "apt-get", "dpkg", "git", "ip", "unshare", "setpriv", "mount", "openssl", "ldd"]


def download(tools: Path) -> None:
    """Download the programs into `tools`, unless an earlier call did."""
    if (done := tools / "downloaded").exists():
        return
    (packages := tools / "packages").mkdir(parents=True, exist_ok=True)
    conda_create(tools, tools / "conda", *_CONDA)
    subprocess.run(["apt-get", "download", "--quiet", *_DEBIAN], cwd=packages, check=True)
    for package in packages.glob("*.deb"):
        subprocess.run(["dpkg", "--extract", package, tools / "debian"], check=True)
    done.touch()


def conda_create(tools: Path, prefix: Path, *arguments: str) -> None:
    """Create a conda environment. micromamba's cache and its list of environments stay in `tools`."""
    environment = {**os.environ, "HOME": str(tools), "MAMBA_ROOT_PREFIX": str(tools / "mamba")}
    command = ["micromamba", "create", "--yes", "--quiet", "--channel", "conda-forge", "--prefix", prefix, *arguments]
    subprocess.run(command, env=environment, check=True)


def search_path(tools: Path) -> str:
    """Return a PATH with the downloaded programs first."""
    directories = (tools / "conda/bin", tools / "debian/usr/bin", tools / "debian/usr/sbin", os.environ["PATH"])
    return os.pathsep.join(map(str, directories))


def cni_plugins(tools: Path) -> Path:
    return tools / "debian/usr/lib/cni"
