"""Coverage-guided fuzzing of all code that reads untrusted bytes: `python tests fuzz TARGET`.

Requires atheris. It stops at the first failure and prints the input as a line. Add that line to `corpus.txt` with the
fix.

An input fails if it raises an undocumented exception, or exceeds the time or memory in `bounds.py`.
"""

import argparse
import importlib
import logging
import math
import mmap
import os
import resource
import struct
import sys
import tempfile
import time
from pathlib import Path

from hypothesis import settings as profiles

from pure.fuzz.targets import TARGETS, kept, others

#: Bytes of the longest input.
_LONGEST = 4096
_COUNT = struct.Struct("<Q")
#: Values that random mutation rarely produces, in little-endian: 2**64 - 1, 2**63 - 1, 2**63, 1 and 2**32 - 1.
_NUMBERS = (("ff",) * 8, ("ff",) * 7 + ("7f",), ("00",) * 7 + ("80",), ("01",) + ("00",) * 7, ("ff",) * 4)


def main() -> int:
    parser = argparse.ArgumentParser(prog="python tests fuzz", description=__doc__)
    parser.add_argument("target", choices=TARGETS)
    parser.add_argument("--runs", type=int, default=-1, metavar="N", help="inputs to try")
    parser.add_argument(
        "--seconds", type=int, default=0, metavar="N", help="of processor time to spend; 0: until it fails"
    )
    parser.add_argument("--keep", metavar="DIR", help="where inputs that led somewhere new are kept, and found")
    settings = parser.parse_args()
    # Shared with the child, because libFuzzer exits without returning to Python.
    tried = mmap.mmap(-1, _COUNT.size)
    child = os.fork()
    if child == 0:
        directory = Path(settings.keep or tempfile.mkdtemp(prefix="coord-fuzz-")).resolve()
        _fuzz(settings.target, directory, settings.runs, settings.seconds or math.inf, tried)
    _, status = os.waitpid(child, 0)
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    seconds = usage.ru_utime + usage.ru_stime
    failed = os.waitstatus_to_exitcode(status) != 0
    print(f"{settings.target}: {_COUNT.unpack_from(tried)[0]} inputs, {seconds:.0f} s of processor time", end=": ")
    print("FAILED" if failed else "nothing found")
    return int(failed)


def _fuzz(name: str, directory: Path, runs: int, seconds: float, tried: mmap.mmap) -> None:
    """Never returns."""
    import atheris

    logging.disable()
    profiles.register_profile("properties")  # the targets import Hypothesis strategies that expect this profile
    with atheris.instrument_imports(include=["coord"], exclude=others(name)):
        target = importlib.import_module(f"pure.fuzz.{name}")
    from pure.fuzz.bounds import bounded

    directory.mkdir(parents=True, exist_ok=True)
    for number, seed in enumerate([*target.seeds(), *kept(name)]):
        (directory / f"seed-{number:03}").write_bytes(seed)
    run = bounded(target.run)
    count = 0

    def one(data: bytes) -> None:
        nonlocal count
        if time.process_time() > seconds:
            os._exit(0)
        count += 1
        _COUNT.pack_into(tried, 0, count)
        try:
            run(data)
        except BaseException:
            print(f"{name}: {data.hex()}", file=sys.stderr, flush=True)
            raise

    dictionary = Path(f"{directory}.dict")
    dictionary.write_text("".join('"' + "".join(f"\\x{byte}" for byte in number) + '"\n' for number in _NUMBERS))
    options = [f"-runs={runs}", f"-dict={dictionary}", f"-max_len={_LONGEST}", f"-artifact_prefix={directory}-"]
    atheris.Setup([sys.argv[0], *options, str(directory)], one)
    atheris.Fuzz()


if __name__ == "__main__":
    sys.exit(main())
