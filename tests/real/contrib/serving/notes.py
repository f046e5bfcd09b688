"""The file in which the processes of a server record their events."""

import os
from pathlib import Path

DATA = Path(os.environ["DATA"])


def note(kind, detail="-"):
    with open(DATA.with_name("events"), "a") as file:
        file.write(f"{kind} {os.getpid()} {detail}\n")
