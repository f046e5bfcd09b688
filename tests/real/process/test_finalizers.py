"""The garbage collector may run a finalizer on any thread, including the loop thread that all callers wait for."""

import gc
from pathlib import Path
from typing import Any

import pytest

import coord
from support.waiting import MAX_WAIT

#: A call that deadlocks on its own thread would block for this long.
OPTIONS = coord.Options(wal_segment_bytes=64 << 10, default_timeout=MAX_WAIT)


class Guarded:
    """Cleans up in its finalizer, like a connection. It refers to itself, so only the garbage collector frees it."""

    def __init__(self, clean_up: Any, said: list[str]) -> None:
        self.itself, self.clean_up, self.said = self, clean_up, said

    def __del__(self) -> None:
        try:
            self.clean_up()
            self.said.append("done")
        except coord.CoordError as error:
            self.said.append(str(error))


@pytest.mark.parametrize("kind", ["node", "open"])
def test_a_finalizer_does_not_block_the_loop(tmp_path: Path, kind: str) -> None:
    make = coord.Node if kind == "node" else coord.open
    with make(data_dir=tmp_path / "d", registry=None, options=OPTIONS) as here:
        said: list[str] = []
        lock = here.lock("job")
        gc.disable()
        try:
            for clean_up in (lock.acquire().release, lambda: here.config.put("x", 1), here.election("boss").resign):
                Guarded(clean_up, said)
            loop = here._caller.running_loop()
            loop.call(gc.collect, MAX_WAIT / 4)
        finally:
            gc.enable()
        assert [line for line in said if line != "done"] == [line for line in said if "garbage collector" in line]
        assert said.count("done") == 2, "only the write should fail, because it must wait for a response"
        here.config.put("x", 2, timeout=MAX_WAIT / 4)
        assert here.lock("job").acquire(timeout=MAX_WAIT / 4), "the finalizer did not release the lock"
