"""A full disk on a file system where preallocation reserves nothing, such as ZFS."""

import errno
import os
from contextlib import suppress

import coord
from coord._platform import files
from support.waiting import MAX_WAIT, until


def test_workers_resume_after_an_interrupted_append_and_keep_every_acknowledged_write(tmp_path, monkeypatch, caplog):
    def write_half(descriptor, buffers, offset):
        data = b"".join(buffers)
        files.write_at(descriptor, data[: len(data) // 2], offset)
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    def writes(key, timeout):
        with suppress(coord.CoordError):
            return here.config.put(key, 1, timeout=timeout)

    with coord.from_env(data_dir=tmp_path, registry=None) as here:
        assert writes("before", MAX_WAIT)
        with here.lock("lock", timeout=MAX_WAIT) as hold:
            token = hold.token
        with monkeypatch.context() as full:
            full.setattr(files, "write_all", write_half)

            def has_failed():
                assert not writes("during", 0.2)
                return os.strerror(errno.ENOSPC) in caplog.text

            until(has_failed, "the member logs the error")
        until(lambda: writes("after", 1), "the member restarts")
        assert here.config.get("before", linearizable=True, timeout=MAX_WAIT) == 1
        with here.lock("lock", timeout=MAX_WAIT) as hold:
            assert hold.token > token
