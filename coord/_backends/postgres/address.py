"""Parses PostgreSQL URLs. This module does not need the driver."""

from __future__ import annotations

from dataclasses import dataclass, field


@dataclass(frozen=True)
class Address:
    #: The URL without its password and options.
    shown: str
    #: libpq's connection parameters.
    parameters: dict[str, str] = field(repr=False)

    def redact(self, text: str) -> str:
        """Return `text` without the password."""
        password = self.parameters.get("password")
        return text.replace(password, "***") if password else text


def parse(url: str) -> Address:
    from psycopg.conninfo import conninfo_to_dict

    found = {name: str(value) for name, value in conninfo_to_dict(url).items()}
    return Address(f"postgresql://{found.get('host')}/{found.get('dbname')}", {"connect_timeout": "5", **found})
