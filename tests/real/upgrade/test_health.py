"""The health checks in a group with a member of 0.6.0."""

import json
import subprocess
import sys

import pytest

from cli.harness import environment, run
from health.hosts import SECRET, Processes
from support.ports import free_port
from support.releases import RELEASE_0_6
from support.waiting import until

HOST = "import sys; sys.path[:0] = sys.argv[1:]; import coord; coord.from_env().wait()"


class Hosts(Processes):
    def __init__(self):
        super().__init__()
        self.ports = {name: free_port() for name in "abc"}

    def run_host(self, name, *path):
        variables = {
            "COORD_NAME": name,
            "COORD_DATA_DIR": str(self.directory / name),
            "COORD_BIND": f"tcp://127.0.0.1:{self.ports[name]}",
            "COORD_SECRET": SECRET,
            "COORD_PEERS": ",".join(f"{one}=tcp://127.0.0.1:{port}" for one, port in self.ports.items()),
        }
        with self.log(name).open("w") as log:
            return self.own(
                subprocess.Popen([sys.executable, "-c", HOST, *path], env=environment(**variables), stderr=log)
            )

    def log(self, name):
        return self.directory / f"{name}.log"

    def command(self, name, *arguments):
        return json.loads(run(*arguments, "-o", "json", "-d", str(self.directory / name)).stdout or "{}")


@pytest.mark.parametrize("release", [RELEASE_0_6], indirect=True)
def test_an_old_member_gets_no_new_frame_and_is_declared_as_not_checked(release):
    def unchecked_links(on):
        if (leader := hosts.command("a", "status").get("leader")) in ("b", "c"):
            hosts.command(leader, "transfer", "a")
        return hosts.command(on, "member", "ok-to-stop", "a").get("unchecked_links")

    with Hosts() as hosts:
        hosts.run_host("a")
        hosts.run_host("b")
        hosts.run_host("c", release)
        for on, expected in ("a", ["c"]), ("b", ["c"]), ("c", ["b", "c"]):
            until(lambda on=on, expected=expected: unchecked_links(on) == expected, interval=0.2)
        assert "message kind" not in hosts.log("c").read_text()
