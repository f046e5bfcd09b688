"""A FastAPI application that inserts an order and updates the config map atomically, with an AsyncSession.

It needs a PostgreSQL with max_prepared_transactions above 0, and this table:

CREATE TABLE orders (id integer PRIMARY KEY)

pip install fastapi uvicorn "sqlalchemy[asyncio]" asyncpg
DATABASE_URL=postgresql+asyncpg://app@localhost/shop uvicorn main:app --workers 4 --timeout-graceful-shutdown 10
curl -X POST http://127.0.0.1:8000/orders/7
curl http://127.0.0.1:8000/
"""

import os
from contextlib import asynccontextmanager
from pathlib import Path

from fastapi import FastAPI
from sqlalchemy import NullPool, select
from sqlalchemy.ext.asyncio import async_sessionmaker, create_async_engine
from sqlalchemy.orm import DeclarativeBase, Mapped, mapped_column

import coord.aio
import coord.contrib.asgi

engine = create_async_engine(os.environ["DATABASE_URL"])
Session = async_sessionmaker(engine)

here = coord.aio.from_env(data_dir=Path(__file__).parent / "data")  # starts nothing yet
# If a worker dies during a commit, another worker finishes it. Recovery does not share the requests' pool, because all
# of that pool's connections may be waiting for the rows that recovery must unlock.
here.transactions.register("orders", connect=create_async_engine(engine.url, poolclass=NullPool).connect)


class Base(DeclarativeBase):
    pass


class Order(Base):
    __tablename__ = "orders"
    id: Mapped[int] = mapped_column(primary_key=True)


@asynccontextmanager
async def close_database(app):
    yield
    await engine.dispose()


app = FastAPI(lifespan=close_database)
app.add_middleware(coord.contrib.asgi.Middleware, here=here)  # recovery runs on the server's event loop


@app.post("/orders/{id}")
async def place_order(id: int):
    async with Session() as session, here.transaction() as tx:  # the transaction ends first, and commits the session
        await tx.enlist(session, name="orders")
        session.add(Order(id=id))
        tx.put("orders/last", id)
    return {"placed": id}


@app.get("/")
async def orders():
    async with Session() as session:
        ids = await session.scalars(select(Order.id).order_by(Order.id))
        return {"orders": ids.all(), "last": await here.config.get("orders/last", None, linearizable=True)}
