"""Benchmark adapter for PostgreSQL's advisory locks, with psycopg. They are kept in memory, and have no token."""

from contextlib import AbstractContextManager
from typing import Any

from benchmarks.systems import Client


class _AdvisoryLock(AbstractContextManager[None]):
    def __init__(self, connection: Any, name: str) -> None:
        self._connection, self._name = connection, name

    def __enter__(self) -> None:
        self._connection.execute("SELECT pg_advisory_lock(hashtext(%s))", [self._name])

    def __exit__(self, *error: object) -> None:
        self._connection.execute("SELECT pg_advisory_unlock(hashtext(%s))", [self._name])


class PostgreSQLClient(Client):
    def __init__(self, dsn: str) -> None:
        import psycopg

        self._connection = psycopg.connect(dsn, autocommit=True)

    def lock(self, name: str) -> AbstractContextManager[object]:
        return _AdvisoryLock(self._connection, name)


def connect(settings: dict[str, Any], at: str) -> Client:
    return PostgreSQLClient(settings["dsn"])
