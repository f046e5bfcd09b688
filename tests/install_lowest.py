"""Runs `pip install ARGUMENTS`, with coord's dependencies and frameworks pinned to their lower bounds in setup.cfg."""

import configparser
import re
import subprocess
import sys
import tempfile
from pathlib import Path

#: The packages of the extra "test" whose oldest supported versions are in docs/reference/backends.md.
FRAMEWORKS = ("celery", "django", "fastapi", "flask", "gevent", "gunicorn", "quart", "uvicorn")


def lower_bounds() -> dict[str, str]:
    """Return the version to install, by package."""
    config = configparser.ConfigParser()
    config.read(Path(__file__).parents[1] / "setup.cfg")
    extras = config["options.extras_require"]
    lines = (config["options"]["install_requires"] + extras["etcd"] + extras["postgres"]).split()
    lines += [line for line in extras["test"].split() if line.partition(">=")[0] in FRAMEWORKS]
    bounds = {}
    for line in lines:
        if not (bound := re.fullmatch(r"([\w-]+)(?:\[\w+\])?>=([\d.]+)", line)):
            sys.exit(f"Cannot pin {line!r} from setup.cfg. Write it as NAME>=VERSION.")
        bounds[bound[1]] = bound[2]
    return bounds


if __name__ == "__main__":
    with tempfile.NamedTemporaryFile("w", suffix=".txt") as pins:
        print(*(f"{name}=={version}" for name, version in lower_bounds().items()), sep="\n", file=pins, flush=True)
        install = [sys.executable, "-I", "-m", "pip", "install", "--constraint", pins.name]
        sys.exit(subprocess.call([*install, *sys.argv[1:]]))
