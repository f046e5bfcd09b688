"""Pickles of every release since 0.3.0 load with their values, and new pickles use only public names."""

import dataclasses
import pickle
import typing
from pathlib import Path

import pytest

import coord
import coord.aio
import coord.testing
from pure.golden.pickled import samples

RECORDED = [
    pytest.param(name, bytes.fromhex(data), id=f"{path.stem}-{name}")
    for path in sorted((Path(__file__).parent / "pickles").glob("*.txt"))
    for name, data in map(str.split, path.read_text().splitlines())
]


def state(value):
    if isinstance(value, Exception):
        return type(value), value.args, vars(value)
    return value.to_row() if isinstance(value, coord.Keys) else (type(value), value)


@pytest.mark.parametrize(("name", "data"), RECORDED)
def test_a_pickle_of_a_release_loads_with_its_values(name, data):
    assert state(pickle.loads(data)) == state(samples()[name])


@pytest.mark.parametrize("name", samples())
def test_a_new_pickle_loads(name):
    assert state(pickle.loads(pickle.dumps(samples()[name]))) == state(samples()[name])


@pytest.mark.parametrize("package", [coord, coord.aio, coord.testing], ids=lambda package: package.__name__)
def test_every_public_class_has_a_public_module(package):
    classes = [value for name in package.__all__ if isinstance(value := getattr(package, name), type)]
    assert classes
    for cls in classes:
        assert cls.__module__ in ("coord", package.__name__), cls
        assert pickle.loads(pickle.dumps(cls)) is cls


def test_annotations_resolve_in_the_public_module():
    """FastAPI and pydantic evaluate them when an endpoint returns such an object."""
    classes = [value for name in coord.__all__ if dataclasses.is_dataclass(value := getattr(coord, name))]
    for cls in (*classes, coord.RegisterEntry, coord.Xid):
        assert typing.get_type_hints(cls)
    assert typing.get_type_hints(coord.Status)["members"] == tuple[coord.Member, ...]
