"""Runs a command in Linux namespaces of its own: it reaches no server but those it starts, and leaves no process."""

import os
import pwd
import shutil
import subprocess
import sys
from pathlib import Path


def postgres_programs():
    """The folder of `initdb`: on the path, or where Debian has it."""
    found = shutil.which("initdb") or max(Path("/usr/lib/postgresql").glob("*/bin/initdb"), default=None)
    if found is None:
        sys.exit("PostgreSQL is missing: apt-get install postgresql")
    return Path(found).resolve().parent


def run(arguments, folder, *, timeout, variables=None, output=None):
    """Run Python with `arguments` in `folder`; returns the exit status. PostgreSQL refuses root, so for root it runs as
    nobody, who is given the folder."""
    unshare = ["unshare", "--net", "--ipc", "--pid", "--mount-proc", "--kill-child"]
    user = []
    if os.geteuid() == 0:
        nobody = pwd.getpwnam("nobody")
        subprocess.run(["chown", "-hR", f"{nobody.pw_uid}:{nobody.pw_gid}", folder], check=True)
        user = ["setpriv", f"--reuid={nobody.pw_uid}", f"--regid={nobody.pw_gid}", "--clear-groups"]
        if subprocess.run([*user, "env", sys.executable, "-c", "import patroni_coord"], cwd=folder).returncode:
            sys.exit(f"the user nobody cannot use {sys.executable}: run this as an ordinary user")
    else:
        unshare += ["--map-current-user", "--keep-caps"]
    path = f"{postgres_programs()}:{Path(sys.executable).parent}:/usr/bin:/bin:/usr/sbin:/sbin:{os.environ['PATH']}"
    environment = {"PATH": path, "HOME": str(folder), "TMPDIR": str(folder), "LANG": "C.UTF-8", **(variables or {})}
    # The shell stays as process 1, which reaps orphans.
    shell = ["sh", "-c", 'ip link set lo up && "$@"; exit $?', "sh"]
    command = [*unshare, *shell, *user, "timeout", "--foreground", str(timeout), sys.executable, "-u", *arguments]
    return subprocess.run(command, cwd=folder, env=environment, stdout=output, stderr=output).returncode


def add_patroni(folder, checkout):
    """Put a Patroni that finds coord into `folder`: that of `checkout`, or for None the installed one."""
    import patroni

    shutil.copytree(checkout / "patroni" if checkout else Path(patroni.__file__).parent, folder / "patroni")
    shutil.copy(Path(__file__).parents[1] / "src/patroni/dcs/coord.py", folder / "patroni/dcs")
