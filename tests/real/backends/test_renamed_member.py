"""If the peers lack a member's name, its data directory decides which setting the error blames."""

import pytest

import coord

PEERS = {"a": "tcp://127.0.0.1:7400"}


@pytest.mark.parametrize(
    ("stored", "remedy"),
    [("a", r"Set the name to 'a'\.$"), ("b", r"'a'\. Include all members"), (None, "Correct the name, or include")],
)
def test_the_remedy_follows_from_the_stored_name(directory, stored, remedy):
    if stored:
        with coord.Node(name=stored, data_dir=directory):
            pass
    with pytest.raises(coord.ConfigurationError, match=remedy):
        coord.Node(name="b", data_dir=directory, peers=PEERS)
