"""Reports of a failed run name the application's code and the right worker."""

import asyncio
import socket
import traceback
from contextlib import contextmanager

import pytest

import coord.aio
from coord._backends.client import check_name, process_name
from coord._backends.member_config import generate_name
from coord._logs import logs


def test_the_traceback_of_an_async_schedule_starts_in_its_function(tmp_path, caplog):
    @contextmanager
    def wrapper(work):
        yield

    async def send():
        await asyncio.sleep(0)
        raise OSError("no mail server")

    async def main():
        async with coord.aio.open(data_dir=tmp_path, registry=None) as here:
            here.wrap_work(wrapper)
            with pytest.raises(coord.CoordError, match=r"last\):\n  File .* in send\n"):
                await here.schedule("mail", "0 0 29 2 *")(send).trigger()

    asyncio.run(main())
    logs.flush(60)
    (record,) = [record for record in caplog.records if record.exc_info]
    assert [frame.name for frame in traceback.extract_tb(record.exc_info[2])] == ["send"]


def test_the_default_names_of_two_pods_differ(monkeypatch):
    for suffix in "x7k2p", "q9m4z":
        pod = f"{'billing-reports-worker-' * 2}5d9c7b8f66-{suffix}"
        monkeypatch.setattr(socket, "gethostname", lambda pod=pod: f"{pod}.cluster.local")
        for name in check_name(None), check_name(process_name(pod)), generate_name():
            assert name.startswith("billing") and suffix in name
