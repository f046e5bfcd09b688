"""Connections and sessions of the asynchronous drivers."""

import sqlalchemy
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine


def url(driver, port):
    return f"postgresql+{driver}://app@127.0.0.1:{port}/one?{'ssl' if driver == 'asyncpg' else 'sslmode'}=disable"


def engine_of(driver, port, **options):
    return create_async_engine(url(driver, port), **options)


def asyncpg_dsn(port):
    return f"postgresql://app@127.0.0.1:{port}/one?sslmode=disable"


async def write(resource, key):
    sql = f"INSERT INTO rows VALUES ('{key}')"
    await resource.execute(sqlalchemy.text(sql) if isinstance(resource, AsyncSession) else sql)


async def read(session, key):
    return await session.scalar(sqlalchemy.text(f"SELECT 1 FROM rows WHERE key = '{key}'"))
