"""Every entry point rejects a dict as `options` with the same error."""

import asyncio

import pytest

import coord
import coord.aio
from coord.testing import Group

FIELDS = {"session_ttl": 5}
MESSAGE = r"options must be a coord\.Options object, got dict"


@pytest.mark.parametrize("module", [coord, coord.aio], ids=["sync", "async"])
@pytest.mark.parametrize("name", ["Node", "connect", "open", "from_env"])
def test_an_entry_point_rejects_a_dict(tmp_path, module, name):
    place = {"addresses": [f"ipc://{tmp_path}/m"]} if name == "connect" else {"data_dir": tmp_path}

    async def create():
        await getattr(module, name)(options=FIELDS, **place)

    with pytest.raises(coord.ConfigurationError, match=MESSAGE):
        asyncio.run(create())


@pytest.mark.parametrize("options", [FIELDS, {"a": FIELDS}])
def test_a_test_group_rejects_a_dict_of_fields(options):
    with pytest.raises(coord.ConfigurationError, match=MESSAGE):
        Group(options=options)


def test_an_empty_dict_selects_the_defaults():
    assert coord.Node(options={}).options == coord.Options()
