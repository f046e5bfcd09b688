"""A group of an earlier release is upgraded member by member while a client of that release writes."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

from coord._consensus.wire.version import NEWEST
from support.releases import RELEASE_0_3, RELEASE_0_4
from upgrade.test_rolling import Mixed, advertises, cluster_versions, install, use, wait_for
from upgrade.test_workers import RELEASES, write

#: Increments a counter under a lock for each line of input.
CLIENT = """
import sys, coord
with coord.connect(sys.argv[1:], options=coord.Options(session_ttl=300.0, default_timeout=60.0)) as here:
    for line in sys.stdin:
        with here.lock("count"):
            print(here.config.update("count", lambda count: count + 1, default=0), flush=True)
"""


@pytest.mark.parametrize("release", [pytest.param(RELEASE_0_3, marks=pytest.mark.slow), RELEASE_0_4], indirect=True)
def test_the_version_rises_only_after_the_last_member_is_upgraded(release: Path, tmp_path: Path) -> None:
    previous = RELEASES[release.name]
    group = Mixed(tmp_path)
    for member in group.members.values():
        use(member, release)
    command = [sys.executable, "-c", CLIENT, *group.peers.values()]
    with group, subprocess.Popen(command, stdin=-1, stdout=-1, text=True, cwd=release) as client:
        wait_for("the old version is active", lambda: cluster_versions(group) == {previous}, group)
        for member in group.members.values():
            write(client)
            assert cluster_versions(group) == {previous}
            assert member.call("versions")["own"] == previous
            install(member, None)
            wait_for("the upgrade is recorded", advertises(group, member.name, NEWEST), group)
        wait_for("the version rises", lambda: cluster_versions(group) == {NEWEST}, group)
        write(client)
    assert client.returncode == 0
