"""Checks that a built wheel contains exactly the expected files: `python tests/check_wheel.py DIRECTORY`.

Applications share the namespace of site-packages, so the wheel must install only `coord`.
"""

import sys
import zipfile
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
#: Where each package's sources are, in the repository.
SOURCES = {"coord": ROOT / "coord", "coord/transports": ROOT / "transports", "coord/metrics": ROOT / "metrics"}


def expected() -> set[str]:
    """Return the path in the wheel of every module, stub and file of the dashboard."""
    names = {"coord/py.typed"}
    for installed, directory in SOURCES.items():
        for suffix in "py", "pyi", "html", "css", "js", "svg":
            names |= {
                f"{installed}/{path.relative_to(directory).as_posix()}" for path in directory.rglob(f"*.{suffix}")
            }
    return names


def differences(wheel: Path) -> list[str]:
    """Return one line for each missing or extra file in `wheel`."""
    names = {name for name in zipfile.ZipFile(wheel).namelist() if ".dist-info/" not in name}
    wanted = expected()
    return [f"missing: {name}" for name in sorted(wanted - names)] + [
        f"extra: {name}" for name in sorted(names - wanted)
    ]


def main(directory: str) -> int:
    wheels = sorted(Path(directory).glob("*.whl"))
    if len(wheels) != 1:
        print(f"expected one wheel in {directory}, found {len(wheels)}")
        return 1
    wrong = differences(wheels[0])
    for line in wrong:
        print(line)
    return 1 if wrong else 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1]))
