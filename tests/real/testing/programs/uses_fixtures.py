"""Passing tests that use every fixture and the marker of the plugin. They are copied to a separate pytest run."""

import pytest

import coord


def test_group(coord_group):
    assert coord_group.names == ("a", "b", "c")
    coord_group["a"].config["k"] = 1
    coord_group.kill(coord_group.leader())


def test_node(coord_node):
    coord_node.config["k"] = 1
    assert coord_node.status().role == "leader"


def test_virtual(coord_virtual_group):
    coord_virtual_group["b"].config["k"] = 1
    coord_virtual_group.run(60)


@pytest.mark.coord(members=5, seed=3, loss=0.01, options=coord.Options(priority=4))
def test_marked(coord_virtual_group, coord_node):
    assert coord_virtual_group.names == tuple("abcde")
    assert coord_virtual_group.seed == 3
    assert coord_virtual_group.loss == 0.01
    assert coord_virtual_group["a"].options.priority == coord_node.options.priority == 4


@pytest.mark.coord(seed=4, members=5)
class TestMarkedTwice:
    @pytest.mark.coord(members=1)
    def test_the_nearer_goes_first(self, coord_group):
        assert (coord_group.seed, coord_group.names) == (4, ("a",))
