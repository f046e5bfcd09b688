"""Runs a command in new Linux namespaces, so that it can reach only its own servers and leaves no processes behind."""

import os
import pwd
import shutil
import subprocess
import sys
from pathlib import Path


def postgres_programs():
    """Return the directory that contains `initdb`, from the PATH or from Debian's default location."""
    found = shutil.which("initdb") or max(Path("/usr/lib/postgresql").glob("*/bin/initdb"), default=None)
    if found is None:
        sys.exit("PostgreSQL is not installed. On Debian, run: apt-get install postgresql")
    return Path(found).resolve().parent


def run(arguments, directory, *, timeout, variables=None, output=None):
    """Run Python with `arguments` in `directory`, and return the exit status.

    PostgreSQL refuses to run as root. For root, the command runs as the user `nobody`, who becomes the directory's
    owner.
    """
    unshare = ["unshare", "--net", "--ipc", "--pid", "--mount-proc", "--kill-child"]
    user = []
    if os.geteuid() == 0:
        nobody = pwd.getpwnam("nobody")
        subprocess.run(["chown", "-hR", f"{nobody.pw_uid}:{nobody.pw_gid}", directory], check=True)
        user = ["setpriv", f"--reuid={nobody.pw_uid}", f"--regid={nobody.pw_gid}", "--clear-groups"]
        if subprocess.run([*user, "env", sys.executable, "-c", "import patroni_coord"], cwd=directory).returncode:
            sys.exit(
                f"The user 'nobody' cannot import patroni_coord with {sys.executable}. Run this as a non-root user."
            )
    else:
        unshare += ["--map-current-user", "--keep-caps"]
    path = f"{postgres_programs()}:{Path(sys.executable).parent}:/usr/bin:/bin:/usr/sbin:/sbin:{os.environ['PATH']}"
    environment = {
        "PATH": path,
        "HOME": str(directory),
        "TMPDIR": str(directory),
        "LANG": "C.UTF-8",
        **(variables or {}),
    }
    # The shell stays as process 1, which reaps orphans.
    shell = ["sh", "-c", 'ip link set lo up && "$@"; exit $?', "sh"]
    command = [*unshare, *shell, *user, "timeout", "--foreground", str(timeout), sys.executable, "-u", *arguments]
    return subprocess.run(command, cwd=directory, env=environment, stdout=output, stderr=output).returncode


def add_patroni(directory, checkout):
    """Copy Patroni into `directory` and add the coord module. Uses the installed Patroni if `checkout` is None."""
    import patroni

    shutil.copytree(checkout / "patroni" if checkout else Path(patroni.__file__).parent, directory / "patroni")
    shutil.copy(Path(__file__).parents[1] / "src/patroni/dcs/coord.py", directory / "patroni/dcs")
