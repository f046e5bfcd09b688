"""Rotates a shared secret as docs/operations/security.md describes."""

import re
import subprocess
import sys
from functools import partial
from pathlib import Path

import pytest

from support.command_line import NAMES, STEADY, environment, error_line, in_parallel, output, run
from support.ports import free_addresses
from support.slow import slow
from support.waiting import MAX_WAIT, until

PAGE = Path(__file__).parents[3] / "docs/operations/security.md"
APPLICATION = """
import sys, coord
with coord.from_env(data_dir="shared"):
    print("started", flush=True)
    sys.stdin.read()
"""


def test_the_public_key_comes_from_the_environment(workdir):
    key = workdir / "key"
    public = output("keygen", str(key))
    secret = key.read_text().split()[-1]
    assert output("keygen", "--public", COORD_KEY=str(key)) == public
    assert output("keygen", "--public", COORD_SECRET=secret, COORD_ALLOWED=str(workdir / "absent")) == public
    assert "COORD_SECRET" in error_line(2, "keygen", "--public")
    assert secret not in error_line(2, "keygen", "--public", COORD_SECRET=secret + "0")
    assert run("keygen").returncode == run("keygen", "--public", str(key)).returncode == 2


@pytest.mark.parametrize("variable", ["COORD_SECRET", *slow("COORD_KEY")])
@pytest.mark.parametrize("member", ["from_env", *slow("coord node")])
def test_a_group_stays_available_during_a_rotation(workdir, start_node, harness, member, variable):
    section = PAGE.read_text().partition("### Rotating a shared key")[2].partition("\n## ")[0]
    prepare, revoke = re.findall(r"```sh\n(.*?)```", section, re.DOTALL)
    addresses = dict(zip(NAMES, free_addresses(), strict=False))
    peers = ",".join(f"{name}={address}" for name, address in addresses.items())
    host = harness.host("members", COORD_PEERS=peers, COORD_OPTIONS=STEADY)
    stops = {}

    def shell(script, **variables):
        command = ["sh", "-ec", f'umask 002; coord() {{ "$0" -m coord "$@"; }}\n{script}', sys.executable]
        subprocess.run(command, cwd=workdir, env=environment(**variables), check=True, timeout=MAX_WAIT)

    def start(name, variables):
        if member == "from_env":
            own = {"COORD_NAME": name, "COORD_BIND": addresses[name], "COORD_DATA_DIR": workdir / name}
            program = host.start("-c", APPLICATION, forked=True, **own, **variables)
            assert program.read() == "started"
            stops[name] = lambda: program.wait(None) and program.exit_code
        else:
            flags = "--name", name, "--bind", addresses[name], "--peers", peers, "-d", str(workdir / name)
            stops[name] = start_node(*flags, COORD_OPTIONS=STEADY, **variables).end

    def write_through_each_member():
        for name in stops:
            output("put", "k", name, "-d", str(workdir / name), "--timeout", str(MAX_WAIT))

    def read(address, variables):
        return run("get", "k", "--endpoints", address, "--timeout", str(MAX_WAIT), **variables)

    def secret(file):
        path = workdir / file
        return {variable: str(path) if variable == "COORD_KEY" else path.read_text().split()[-1]}

    output("keygen", str(workdir / "old.key"))
    before = secret("old.key")
    in_parallel(*(partial(start, name, before) for name in NAMES))
    write_through_each_member()
    shell(prepare, **before)
    for file in ("old.key", "new.key"):
        after = secret(file) | {"COORD_ALLOWED": str(workdir / "allowed")}
        for name in NAMES:
            assert stops.pop(name)() == 0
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
