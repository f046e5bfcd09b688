"""Each stored log gives the same replies and state hashes as in the release that wrote it."""

import pytest

from real.released.replay import replay
from real.released.stored_groups import STORED, load, unpack_archive

GROUPS = sorted(path.name.partition(".")[0] for path in STORED.glob("group-*.tar.xz"))


@pytest.mark.parametrize("name", GROUPS)
def test_a_log_replays_identically(name, tmp_path):
    unpack_archive(name, tmp_path)
    assert replay(str(tmp_path / "a")) == load("replays")[name]
