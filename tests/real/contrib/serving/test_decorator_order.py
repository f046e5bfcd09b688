"""The plugins notice a route or task that has registered a function without its lock."""

from types import SimpleNamespace

import pytest

import coord
from coord._features.usage import misuse
from coord._platform.warn_once import WarnOnce
from coord.testing import in_memory

pytestmark = pytest.mark.newest


def with_flask(here, declare):
    app = pytest.importorskip("flask").Flask("shop")
    pytest.importorskip("coord.contrib.flask").Coord(here, app)
    declare(app.get("/"))
    app.test_client().get("/")


def with_fastapi(here, declare, plugin="middleware"):
    fastapi = pytest.importorskip("fastapi")
    asgi = pytest.importorskip("coord.contrib.asgi")
    app = fastapi.FastAPI(lifespan=asgi.lifespan(here) if plugin == "lifespan" else None)
    if plugin == "middleware":
        app.add_middleware(asgi.Middleware, here=here)
    router = fastapi.APIRouter()
    declare(router.get("/"))
    mounted = fastapi.FastAPI()
    mounted.include_router(router)
    app.mount("/shop", mounted)
    with pytest.importorskip("fastapi.testclient").TestClient(app):
        pass


def with_lifespan(here, declare):
    with_fastapi(here, declare, "lifespan")


def with_celery(here, declare):
    app = pytest.importorskip("celery").Celery("shop", set_as_current=False)
    plugin = pytest.importorskip("coord.contrib.celery")
    plugin.serve(app, here)
    declare(app.task(shared=False, autoretry_for=(OSError,)))
    plugin.signals.worker_ready.send(Consumer(app=app))
    plugin.signals.worker_shutdown.send(None)


class Consumer(SimpleNamespace):
    __hash__ = object.__hash__


@pytest.mark.parametrize("wrong", [True, False])
@pytest.mark.parametrize("start", [with_flask, with_fastapi, with_lifespan, with_celery])
def test_a_lock_above_the_registration_warns(tmp_path, caplog, monkeypatch, start, wrong):
    monkeypatch.setattr(misuse, "_warned", WarnOnce())
    here = coord.from_env(data_dir=tmp_path, registry=None)
    locked = here.locked("payments")

    def pay():
        return "paid"

    with in_memory(here):
        start(here, lambda register: locked(register(pay)) if wrong else register(locked(pay)))
    assert ("pay() runs without" in caplog.text) is wrong
