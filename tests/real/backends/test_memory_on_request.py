"""A `Node` with other members keeps its data only in memory if the application asks for that."""

import pytest

import coord
import coord.aio

PEERS = {name: f"ipc:///tmp/never-bound-{name}" for name in "abc"}


@pytest.mark.parametrize("create", [coord.Node, coord.aio.Node], ids=["sync", "async"])
@pytest.mark.parametrize("others", [{"peers": PEERS}, {"seeds": list(PEERS.values())}], ids=["peers", "seeds"])
def test_data_dir_is_required_but_may_be_none(create, others):
    with pytest.raises(coord.ConfigurationError, match=r"data_dir is missing.*data_dir=None"):
        create("a", bind=PEERS["a"], **others)
    create("a", bind=PEERS["a"], data_dir=None, **others)
