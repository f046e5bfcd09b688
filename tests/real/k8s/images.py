"""Builds the example's image by following its Dockerfile, without Docker or a registry.

The image of the `FROM` line cannot be pulled, so conda-forge's build of the same Python version replaces it.
"""

import hashlib
import json
import platform
import re
import shutil
import subprocess
import tarfile
from pathlib import Path

from real.k8s import programs
from real.k8s.guide import EXAMPLE, IMAGE
from support.checkout import ROOT

PAUSE_IMAGE = "example.com/pause:1"
#: Python and its wheels expect the system to provide these libraries.
_LIBRARIES = r"lib(c|m|dl|rt|util|pthread|resolv|gcc_s|stdc\+\+)\.so\.\d+"


def build(tools: Path, directory: Path) -> Path:
    """Build all images in `directory`, and return the path of an archive in the format of `docker save`."""
    system, root, archive = (directory / name for name in ("system", "root", "archive"))
    _add_system(system)
    config = _follow_dockerfile(tools, root)
    archive.mkdir()
    layers = [_pack(each, archive) for each in (system, root)]
    manifest = [
        _describe(archive, PAUSE_IMAGE, layers[:1], {"Entrypoint": ["/bin/sleep", "infinity"]}),
        _describe(archive, IMAGE, layers, config),
    ]
    (archive / "manifest.json").write_text(json.dumps(manifest))
    return directory / _pack(archive, directory)


def _add_system(root: Path) -> None:
    """Copy a shell, `sleep` and the C library from this machine."""
    files = ["/bin/sh", "/bin/sleep"]
    files += re.findall(r"(/\S+) \(", subprocess.check_output(["ldd", *files], text=True))
    system_libraries = next(Path(file).parent for file in files if "/libc.so" in file)
    files += [str(path) for path in system_libraries.iterdir() if re.fullmatch(_LIBRARIES, path.name)]
    for file in files:
        (copy := root / file.lstrip("/")).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(file, copy)
    (root / "tmp").mkdir()
    (root / "tmp").chmod(0o1777)


def _follow_dockerfile(tools: Path, root: Path) -> dict[str, object]:
    """Apply each instruction to `root`, and return the image's configuration."""
    config = {"Env": ["PATH=/usr/local/bin:/bin"], "WorkingDir": "/"}
    for instruction, text in re.findall(r"^(\w+) (.*)$", (EXAMPLE / "Dockerfile").read_text(), re.MULTILINE):
        if instruction == "FROM":
            python = "python=" + re.fullmatch(r"python:([\d.]+)-slim", text)[1]
            programs.conda_create(tools, root / "usr/local", "--relocate-prefix", "/usr/local", python, "pip")
        elif instruction == "COPY":
            source, target = text.split()
            _copy(source, root / str(Path(config["WorkingDir"], target)).lstrip("/"))
        elif instruction == "RUN":
            # Unlike a chroot, this keeps the machine's settings for reaching the package index.
            text = text.replace(" /src", f" {root}/src")
            script = f"mount --bind {root}/usr/local /usr/local; PATH=/usr/local/bin:/usr/bin:/bin; {text}"
            unset = ["env", "-u", "PYTHONPATH", "-u", "PYTHONPYCACHEPREFIX"]
            subprocess.run([*unset, "unshare", "--mount", "sh", "-ec", script], check=True, stdout=subprocess.DEVNULL)
        elif instruction == "ENV":
            config["Env"].append(text)
        else:
            config[{"WORKDIR": "WorkingDir", "USER": "User"}[instruction]] = text
    return config


def _copy(pattern: str, target: Path) -> None:
    """Copy the checkout's files that match `pattern`, except those that git ignores."""
    command = ["git", "ls-files", "--cached", "--others", "--exclude-standard", pattern]
    for name in subprocess.check_output(command, cwd=ROOT, text=True).splitlines():
        (copy := target / Path(name).relative_to(Path(pattern).parent)).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(ROOT / name, copy, follow_symlinks=False)


def _pack(source: Path, directory: Path) -> str:
    name = f"{source.name}.tar"
    with tarfile.open(directory / name, "w") as tar:
        for path in source.iterdir():
            tar.add(path, path.name)
    return name


def _describe(archive: Path, name: str, layers: list[str], config: dict[str, object]) -> dict[str, object]:
    """Write an image's configuration into `archive`, and return its entry in the manifest."""
    digests = [f"sha256:{hashlib.sha256((archive / layer).read_bytes()).hexdigest()}" for layer in layers]
    architecture = {"x86_64": "amd64", "aarch64": "arm64"}[platform.machine()]
    description = {"architecture": architecture, "os": "linux", "config": config}
    path = archive / f"config-{len(layers)}.json"
    path.write_text(json.dumps({**description, "rootfs": {"type": "layers", "diff_ids": digests}}))
    return {"Config": path.name, "RepoTags": [name], "Layers": layers}
