"""Serves FastAPI endpoints that take `hold`, with a dependency, a response model, and a call that is skipped."""

import asyncio
from typing import TYPE_CHECKING, Annotated

import httpx
from fastapi import Depends, FastAPI
from pydantic import BaseModel

import coord

if TYPE_CHECKING:
    from coord import Hold

here = coord.from_env(data_dir="shared")
app = FastAPI()


class Customer(BaseModel):
    name: str


@app.post("/")
@here.locked("customers", on_busy="skip")
def rename(hold: "Hold", name: Annotated[str, Depends(lambda: "ada")]) -> Customer | None:
    return {"name": name, "password": "secret"}


async def post():
    async with httpx.AsyncClient(transport=httpx.ASGITransport(app), base_url="http://shop") as client:
        return (await client.post("/")).text


with here:
    print(asyncio.run(post()))
    with here.lock("customers"):
        print(asyncio.run(post()))
    print("exiting")
