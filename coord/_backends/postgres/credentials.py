"""Detects a new password, and keeps libpq from sending a refused one twice in each login."""

import os
from contextlib import suppress
from dataclasses import replace
from pathlib import Path

from psycopg.pq.abc import PGconn

from coord._backends.postgres.address import Address


class Credentials:
    """Only the thread that logs in uses this object, because reading a file may block."""

    def __init__(self, address: Address) -> None:
        self._address = address
        self._address_for_resend = address
        self._passfile: Path | None = None
        self._sent = self._read()

    def have_changed(self) -> bool:
        """Return whether libpq may find another password than at the last login."""
        return self._read() != self._sent

    def begin_login(self, was_refused: bool) -> Address:
        """Return the address for a login. `was_refused` is true if the password of the last login was refused."""
        self._sent = self._read()
        return self._address_for_resend if was_refused else self._address

    def record_success(self, connection: PGconn) -> None:
        """Record the settings that libpq has used, which may come from its variables, defaults or service file."""
        settings = {option.keyword: option.val for option in connection.info}
        passfile = settings.get(b"passfile")
        self._passfile = Path(os.fsdecode(passfile)) if passfile else None
        # With sslmode=prefer, libpq would repeat each refused login without TLS.
        required = {"sslmode": "require"} if connection.ssl_in_use and settings[b"sslmode"] == b"prefer" else {}
        self._address_for_resend = replace(self._address, parameters=self._address.parameters | required)

    def _read(self) -> object:
        # libpq ignores a file that others can read, so correcting its mode counts as a change.
        with suppress(OSError):
            if self._passfile is not None and self._passfile.is_file():
                return os.environ.get("PGPASSWORD"), self._passfile.read_bytes(), self._passfile.stat().st_mode
        return os.environ.get("PGPASSWORD")
