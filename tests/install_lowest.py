"""Runs `pip install ARGUMENTS`, with each dependency of coord pinned to its lower bound in setup.cfg."""

import configparser
import re
import subprocess
import sys
import tempfile
from pathlib import Path

config = configparser.ConfigParser()
config.read(Path(__file__).parents[1] / "setup.cfg")
extras = config["options.extras_require"]
with tempfile.NamedTemporaryFile("w", suffix=".txt") as pins:
    for line in (config["options"]["install_requires"] + extras["etcd"] + extras["postgres"]).split("\n"):
        if bound := re.fullmatch(r"([\w-]+)(?:\[\w+\])?>=([\d.]+)", line):
            print(f"{bound[1]}=={bound[2]}", file=pins, flush=True)
        elif line:
            sys.exit(f"Cannot pin {line!r} from setup.cfg. Write it as NAME>=VERSION.")
    sys.exit(subprocess.call([sys.executable, "-I", "-m", "pip", "install", "--constraint", pins.name, *sys.argv[1:]]))
