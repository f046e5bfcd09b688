"""A route or task that has registered a function without its lock is refused."""

import asyncio
from contextlib import nullcontext, suppress

import pytest

import coord
import coord.aio
from coord.testing import in_memory


def with_flask(here, declare):
    app = pytest.importorskip("flask").Flask("shop")
    pytest.importorskip("coord.contrib.flask").Coord(here, app)
    declare(app.get("/"))
    app.testing = True
    with suppress(TypeError):  # an error in only the first request would protect nothing
        app.test_client().get("/")
    app.test_client().get("/")


def with_fastapi(here, declare, has_events=True):
    fastapi = pytest.importorskip("fastapi")
    asgi = pytest.importorskip("coord.contrib.asgi")
    app = fastapi.FastAPI()
    app.add_middleware(asgi.Middleware, here=here)
    router = fastapi.APIRouter()
    declare(router.get("/"))
    mounted = fastapi.FastAPI()
    mounted.include_router(router)
    app.mount("/shop", mounted)
    client = pytest.importorskip("fastapi.testclient").TestClient(app)
    if not has_events:
        with suppress(TypeError):
            client.get("/shop/")
        client.get("/shop/")
    else:
        with client:
            pass


def without_lifespan_events(here, declare):
    with_fastapi(here, declare, has_events=False)


def with_quart(here, declare):
    app = pytest.importorskip("quart").Quart("shop")
    app.asgi_app = pytest.importorskip("coord.contrib.asgi").Middleware(app.asgi_app, here)
    declare(app.get("/"))
    asyncio.run(app.test_client().get("/missing"))


def with_celery(here, declare):
    app = pytest.importorskip("celery").Celery("shop", set_as_current=False)
    declare(app.task(shared=False, autoretry_for=(OSError,)))


@pytest.mark.parametrize("wrong", [True, False])
@pytest.mark.parametrize(
    ("start", "is_async"),
    [
        *((start, False) for start in (with_flask, with_fastapi, without_lifespan_events, with_celery)),
        *((start, True) for start in (with_fastapi, with_quart)),
    ],
)
def test_a_lock_above_the_registration_raises(tmp_path, start, is_async, wrong):
    here = (coord.aio if is_async else coord).from_env(data_dir=tmp_path, registry=None)
    locked = here.locked("payments")

    def pay():
        return "paid"

    async def async_pay():
        return "paid"

    fn = async_pay if is_async else pay
    with in_memory(here), pytest.raises(TypeError, match=r"pay\(\) would run without") if wrong else nullcontext():
        start(here, lambda register: locked(register(fn)) if wrong else register(locked(fn)))
