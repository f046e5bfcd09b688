"""A blind drill: starts a service, injects one hidden fault, and prints the path of the operator's command.

Give the operator only that command, which has its own --help, and the manual. Rounds 1 to 8 have three hosts, and with
one seed they use each of their faults once. Round 9 has one host, and the same fault with every seed.

Rounds can run side by side. Each has its own network, mount and PID namespaces, in which the machine's files are
read-only, and removes itself after 25 minutes. The drill needs root on Linux, and an installed coord.
"""

import argparse
import compileall
import shlex
import subprocess
import sys
import tempfile
from pathlib import Path

from real.campaigns.drill.injections import ROUNDS
from support.checkout import ROOT, search_path
from support.namespaces import namespaces_allowed

#: All processes of the round end with the supervisor. The directory is a mount point until then.
_ROUND = """unshare --pid --fork --kill-child --mount-proc --net --ipc --cgroup "$@" &
echo $!
wait
rm -r "$0"
"""


def main() -> None:
    parser = argparse.ArgumentParser(prog="python tests drill", description=__doc__)
    parser.add_argument("round", type=int, choices=ROUNDS, help="selects the fault")
    parser.add_argument("--seed", type=int, default=0, help="shuffles the faults and their hosts; default: 0")
    parser.add_argument("--minutes", type=float, default=25, help="the round's time limit; default: 25")
    arguments = parser.parse_args()
    if not namespaces_allowed():
        sys.exit("Cannot create network namespaces. Install iproute2 and util-linux, and run the drill as root.")
    # The hosts cannot write bytecode, and would compile coord for every command.
    for package in ("coord", "transports", "metrics"):
        compileall.compile_dir(ROOT / package, quiet=2)
    directory = tempfile.mkdtemp(prefix="coord-drill-")
    python = ["env", f"TMPDIR={directory}", f"PYTHONPATH={search_path()}", sys.executable, "-m"]
    supervisor = [
        *python,
        "real.campaigns.drill.supervisor",
        directory,
        arguments.round,
        arguments.seed,
        arguments.minutes,
    ]
    process = subprocess.Popen(
        ["sh", "-c", _ROUND, directory, *map(str, supervisor)],
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        start_new_session=True,
    )
    pid = int(process.stdout.readline())
    output = ""
    while (line := process.stdout.readline()) != "ready\n":
        if not line:
            sys.exit(f"The round failed to start:\n{output}")
        output += line
    enter = ["nsenter", f"--mount=/proc/{pid}/ns/mnt", f"--pid=/proc/{pid}/ns/pid_for_children"]
    console = shlex.join([*enter, *python, "real.campaigns.drill.console", directory])
    command = Path(directory, "drill")
    command.write_text(f'#!/bin/sh\nexec {console} "$@"\n')
    command.chmod(0o700)
    print(command)


if __name__ == "__main__":
    main()
