"""A FastAPI application that refreshes an exchange rate on a schedule, once across all of uvicorn's workers.

pip install fastapi uvicorn httpx pytest
uvicorn main:app --workers 4 --timeout-graceful-shutdown 10
curl http://127.0.0.1:8000/
pytest
"""

import os
from contextlib import asynccontextmanager
from pathlib import Path

from fastapi import FastAPI

import coord.aio
import coord.contrib.asgi

# Starts nothing yet. COORD_* variables select another deployment.
here = coord.aio.from_env(data_dir=Path(__file__).parent / "data")


@asynccontextmanager
async def lifespan(app):
    async with here.lock("migrate"):  # one worker at a time, so the others find nothing left to do
        await migrate()
    yield  # jobs start here, and finish before any code below runs


app = FastAPI(lifespan=lifespan)
app.add_middleware(coord.contrib.asgi.Middleware, here=here)


@here.schedule("rates/refresh", 5)  # every 5 seconds; or "0 2 * * *", tz="Europe/Berlin"
async def refresh_rate(due):
    await here.config.put("rates/EUR", {"due": due.isoformat(), "rate": await fetch_rate()})
    print(f"worker {os.getpid()} ran the job for {due.isoformat()}", flush=True)


@app.get("/")
async def rate():
    return await here.config.get("rates/EUR", {})  # every worker has the result


async def migrate():
    """Replace this with your database's migrations."""
    if await here.config.get("schema", 0, linearizable=True) < 1:
        print(f"worker {os.getpid()} migrated the schema", flush=True)
        await here.config.put("schema", 1)


async def fetch_rate():
    """Replace this with the request that only one worker should make."""
    return 1.08
