"""An application's mock of `time.sleep` or `asyncio.sleep` does not see coord's calls, but green threads still work."""

import pytest

from support.server import run
from support.slow import slow

IMPORT_UNDER_MOCKS = """
import asyncio, time
from unittest import mock

native = asyncio.sleep
with mock.patch("time.sleep") as blocking, mock.patch("asyncio.sleep") as awaited:
    import coord.aio
    from coord._concurrency import async_sleep
    from coord._platform.sleeping import sleep

    started = time.monotonic()
    sleep(0.01)
    assert time.monotonic() - started > 0.005, "the call has not slept"

    async def use():
        async with coord.aio.from_env(data_dir="data", registry=None) as here:
            await here.config.put("key", 1)
            for _ in range(300):
                await here.config.get("key")

    asyncio.run(use())
sleep(0)
assert not blocking.called and not awaited.called and async_sleep.sleep is native
"""
PATCHES = {
    "gevent": "import gevent as green, gevent.monkey; gevent.monkey.patch_all()",
    "eventlet": "import eventlet as green; green.monkey_patch(time=True)",  # coord refuses eventlet's threads
}
IMPORT = "from coord._platform.sleeping import sleep"
YIELDS = """
from unittest import mock

ran = []
green.spawn(ran.append, True)
with mock.patch("time.sleep") as mocked:
    sleep(0.01)
assert ran and not mocked.called
"""


def test_coord_can_be_imported_and_used_under_the_mocks(tmp_path):
    run("-c", IMPORT_UNDER_MOCKS, directory=tmp_path, forked=False)


@pytest.mark.parametrize("library", PATCHES)
@pytest.mark.parametrize(
    "order", ["{patch}\n{load}", *slow("{load}\n{patch}")], ids=["patched first", "imported first"]
)
def test_a_sleep_lets_other_greenlets_run(library, order):
    pytest.importorskip(library)
    run("-c", order.format(patch=PATCHES[library], load=IMPORT) + YIELDS, forked=False)
