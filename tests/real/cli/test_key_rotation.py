"""Rotates a shared secret as docs/operations/security.md describes."""

import re
import subprocess
import sys
from functools import partial
from pathlib import Path

from support.command_line import NAMES, STEADY, environment, error_line, in_parallel, output, run
from support.ports import free_addresses
from support.waiting import MAX_WAIT, until

PAGE = Path(__file__).parents[3] / "docs/operations/security.md"


def test_the_public_key_comes_from_the_environment(workdir):
    key = workdir / "key"
    public = output("keygen", str(key))
    secret = key.read_text().split()[-1]
    assert output("keygen", "--public", COORD_KEY=str(key)) == public
    assert output("keygen", "--public", COORD_SECRET=secret, COORD_ALLOWED=str(workdir / "absent")) == public
    assert "COORD_SECRET" in error_line(2, "keygen", "--public")
    assert secret not in error_line(2, "keygen", "--public", COORD_SECRET=secret + "0")
    assert run("keygen").returncode == run("keygen", "--public", str(key)).returncode == 2


def test_a_group_stays_available_during_a_rotation(workdir, start_node):
    section = PAGE.read_text().partition("### Rotating a shared key")[2].partition("\n## ")[0]
    prepare, revoke = re.findall(r"```sh\n(.*?)```", section, re.DOTALL)
    addresses = dict(zip(NAMES, free_addresses(), strict=False))
    peers = ",".join(f"{name}={address}" for name, address in addresses.items())
    nodes = {}

    def shell(script, **variables):
        command = ["sh", "-ec", f'umask 002; coord() {{ "$0" -m coord "$@"; }}\n{script}', sys.executable]
        subprocess.run(command, cwd=workdir, env=environment(**variables), check=True, timeout=MAX_WAIT)

    def start(name, variables):
        flags = "--name", name, "--bind", addresses[name], "--peers", peers, "-d", str(workdir / name)
        nodes[name] = start_node(*flags, COORD_OPTIONS=STEADY, **variables)

    def write_through_each_member():
        for name in nodes:
            output("put", "k", name, "-d", str(workdir / name), "--timeout", str(MAX_WAIT))

    def read(address, variables):
        return run("get", "k", "--endpoints", address, "--timeout", str(MAX_WAIT), **variables)

    def secret(file):
        return {"COORD_SECRET": (workdir / file).read_text().split()[-1]}

    output("keygen", str(workdir / "old.key"))
    before = secret("old.key")
    in_parallel(*(partial(start, name, before) for name in NAMES))
    write_through_each_member()
    shell(prepare, **before)
    for file in ("old.key", "new.key"):
        after = secret(file) | {"COORD_ALLOWED": str(workdir / "allowed")}
        for name in NAMES:
            assert nodes.pop(name).end() == 0
            write_through_each_member()
            start(name, after)
            write_through_each_member()
            assert read(addresses[name], before).returncode == 0
        before = after
    shell(f"cp allowed both\n{revoke}")
    revoked = secret("old.key") | {"COORD_ALLOWED": str(workdir / "both")}
    until(lambda: all(read(one, revoked).returncode == 1 for one in addresses.values()), "the old key is rejected")
    write_through_each_member()
    assert read(addresses["a"], secret("new.key")).returncode == 0
