"""PostgreSQL servers with a clock that can be stepped, or with a small disk."""

import ctypes
import errno
import os
import shutil
import subprocess
import time
from pathlib import Path

from support.databases import Postgres
from support.waiting import MAX_WAIT

FAKETIME = next(Path("/usr/lib").glob("*/faketime/libfaketime.so.1"), None)
FAKETIME_MISSING = "needs libfaketime, from Debian's package faketime"
_CLONE_NEWNS = 0x20000


class SteppedPostgres(Postgres):
    """Only the wall clock is stepped, as by NTP."""

    def _create(self):
        assert FAKETIME is not None, FAKETIME_MISSING
        self.environment = {
            "LD_PRELOAD": str(FAKETIME),
            "FAKETIME_TIMESTAMP_FILE": str(self._directory / "clock"),
            "FAKETIME_NO_CACHE": "1",
            "FAKETIME_DONT_FAKE_MONOTONIC": "1",
        }
        self._write_offset(0)
        super()._create()

    def set_clock(self, offset):
        """Set the clock `offset` seconds ahead of the real time."""
        self._write_offset(offset)
        [ahead] = self.ask("SELECT extract(epoch FROM clock_timestamp())::float")
        assert abs(ahead - time.time() - offset) < MAX_WAIT, "libfaketime did not step the server's clock"

    def _write_offset(self, offset):
        (new := self._directory / "clock.new").write_text(f"{offset:+d}\n")
        new.chmod(0o644)
        new.replace(self._directory / "clock")


class SmallDiskPostgres(Postgres):
    """Runs on a tmpfs. It needs root, and permanently moves the calling thread into a new mount namespace."""

    def _create(self):
        if ctypes.CDLL(None, use_errno=True).unshare(_CLONE_NEWNS):
            raise OSError(ctypes.get_errno(), "Cannot create a mount namespace. Run this scenario as root")
        subprocess.run(["mount", "--make-rprivate", "/"], check=True)
        subprocess.run(["mount", "-t", "tmpfs", "-o", "size=128m,mode=700", "tmpfs", self._directory], check=True)
        shutil.chown(self._directory, "nobody")
        super()._create()

    def __exit__(self, *error):
        self.stop()
        if os.path.ismount(self._directory):
            subprocess.run(["umount", "--lazy", self._directory], check=True)
        super().__exit__()

    def fill_disk(self):
        with open(self._directory / "ballast", "ab", buffering=0) as ballast:
            try:
                while True:
                    ballast.write(bytes(1 << 20))
            except OSError as error:
                if error.errno != errno.ENOSPC:
                    raise

    def free_disk(self):
        (self._directory / "ballast").unlink()
        self.start()  # the server exits if it cannot write its log
