"""Serves FastAPI endpoints that take `hold`, with a dependency, a response model, and a call that is skipped."""

from typing import TYPE_CHECKING, Annotated

from fastapi import Depends, FastAPI
from fastapi.testclient import TestClient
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


with here, TestClient(app) as client:
    print(client.post("/").text)
    with here.lock("customers"):
        print(client.post("/").text)
    print("exiting")
