"""`locked`, `leader_only` and `once` as FastAPI, Django, Flask and Celery apply them."""

# ruff: noqa: UP037 - the tests need annotations that are strings

import asyncio
import copy
import functools
import inspect
import warnings
from dataclasses import dataclass
from typing import Annotated, TypedDict, get_type_hints

import pytest

import coord.aio
from coord.testing import in_memory
from support.node_group import STEADY
from support.waiting import until

fastapi = pytest.importorskip("fastapi")
pydantic = pytest.importorskip("pydantic")
TestClient = pytest.importorskip("fastapi.testclient").TestClient

ROW = {"name": "acme", "note": "private"}
PUBLIC = {"name": "acme"}


class Customer(pydantic.BaseModel):
    name: str


@dataclass
class Plain:
    name: str


class Refusal(pydantic.BaseModel):
    reason: str


class Summary(TypedDict):
    name: str


class Row:
    """Like an ORM class."""


@pytest.fixture
def here(tmp_path):
    here = coord.aio.from_env(data_dir=tmp_path, registry=None)
    with in_memory(here.sync):
        here.sync.start()
        yield here
        here.sync.stop()


def post(endpoint, times=1, **options):
    """Return the body of the last response, and the schema of the route's response."""
    app = fastapi.FastAPI()
    app.post("/", **options)(endpoint)
    with TestClient(app) as client:
        bodies = [client.post("/").json() for _ in range(times)]
    return bodies[-1], app.openapi()["paths"]["/"]["post"]["responses"]["200"]["content"]["application/json"]["schema"]


def returning(annotation, result=ROW):
    def endpoint(hold: "Undefined"):  # noqa: F821
        return result

    endpoint.__annotations__["return"] = annotation
    return endpoint


@pytest.mark.parametrize("is_async", [False, True])
@pytest.mark.parametrize(
    ("decorator", "parameter", "options"),
    [("locked", "hold", {}), ("leader_only", "leadership", {}), ("once", "key", {"key": "k"})],
)
def test_an_endpoint_keeps_its_response_model(here, is_async, decorator, parameter, options):
    def endpoint(**injected):
        return ROW

    async def async_endpoint(**injected):
        return ROW

    fn = async_endpoint if is_async else endpoint
    parameters = [inspect.Parameter(parameter, inspect.Parameter.KEYWORD_ONLY)]
    fn.__signature__ = inspect.Signature(parameters, return_annotation=Customer)
    body, schema = post(getattr(here if is_async else here.sync, decorator)("name", **options)(fn))
    assert body == PUBLIC
    assert "Customer" in str(schema)


@pytest.mark.parametrize(
    ("annotation", "result", "expected"),
    [
        *((one, ROW, PUBLIC) for one in (Plain, "Customer", "Plain | None", Annotated[Customer, "x"], Summary)),
        (Customer | Refusal, ROW, PUBLIC),
        ("list['Customer']", [ROW], [PUBLIC]),
        (dict[str, Customer], {"first": ROW}, {"first": PUBLIC}),
    ],
)
def test_the_forms_of_a_response_model(here, annotation, result, expected):
    assert post(here.sync.locked("name")(returning(annotation, result)))[0] == expected


def test_fastapi_rejects_an_annotation_that_it_cannot_use(here):
    with pytest.raises(fastapi.exceptions.FastAPIError, match="response_model=None"):
        post(here.sync.locked("name")(returning(Row)))


@pytest.mark.parametrize("annotation", [None, "None"])
def test_a_route_without_a_body(here, annotation):
    fastapi.FastAPI().post("/", status_code=204)(here.sync.locked("name")(returning(annotation)))


ENDPOINTS = """
from typing import Annotated
from fastapi import Depends, HTTPException

def refuse():
    raise HTTPException(403)

def create():
    {local}

    @guard
    {kind} admin({injected}_: Annotated[None, Depends(refuse)] = None):
        return "ran"

    @guard
    {kind} quoted({injected}_: Annotated["Undefined", Depends(refuse)] = None):
        return "ran"

    @guard
    {kind} echo({injected}body: Later) -> Later:
        return dict(body, note="private")

    return admin, quoted, echo

endpoints = create()

class Later(Customer):
    pass
"""


@pytest.mark.parametrize("is_async", [False, True])
@pytest.mark.parametrize("injected", ["", "hold: Undefined, ", "hold: Depends.undefined, "])
@pytest.mark.parametrize("decorator", ["locked", "once"])
@pytest.mark.parametrize("form", ["strings", "deferred"])
def test_annotations_resolve_as_on_the_undecorated_function(here, form, decorator, injected, is_async):
    # Only a deferred annotation can refer to a local name.
    local = "refuse = globals().pop('refuse')" if form == "deferred" else ""
    source = ENDPOINTS.format(local=local, injected=injected, kind="async def" if is_async else "def")
    options = {"key": "k"} if decorator == "once" else {}
    guard = getattr(here if is_async else here.sync, decorator)("name", **options)
    names = {"guard": guard, "Customer": Customer}
    exec(("from __future__ import annotations" if form == "strings" else "") + source, names)
    app = fastapi.FastAPI()
    for endpoint in names["endpoints"]:
        app.post(f"/{endpoint.__name__}")(endpoint)
    with TestClient(app) as client:
        assert [client.post(path).status_code for path in ("/admin", "/quoted")] == [403, 403]
        assert client.post("/echo", json=PUBLIC).json() == PUBLIC
    # Older releases of FastAPI would look up a string in the wrapper's module.
    assert inspect.signature(names["endpoints"][-1]).return_annotation is names["Later"]
    assert get_type_hints(names["endpoints"][-1]) == {"body": names["Later"], "return": names["Later"]}


def test_a_celery_task_with_string_annotations_may_get_an_argument_from_another_decorator(here):
    app = pytest.importorskip("celery").Celery("shop", set_as_current=False)

    def with_database(fn):
        return functools.wraps(fn)(lambda *arguments: fn("database", *arguments))

    @app.task(shared=False)
    @with_database
    @here.sync.locked("name")
    def charge(database: "Row", customer: "int"):
        return database, customer

    charge.__header__(7)  # the check of `delay`
    assert charge.apply((7,)).get() == ("database", 7)


def test_the_route_s_own_response_model_wins(here):
    assert post(here.sync.locked("name")(returning(Customer)), response_model=None) == (ROW, {})


def test_an_endpoint_without_an_injected_parameter_keeps_its_annotation(here):
    def endpoint() -> Customer:
        return ROW

    assert inspect.signature(here.sync.once("name", key="k")(endpoint)) == inspect.signature(endpoint)


@pytest.mark.parametrize("order", [1, -1])
def test_two_decorators_remove_only_their_parameters(here, order):
    def endpoint(leadership, customer: "int", key) -> "Customer":
        return ROW

    for decorate in [here.sync.leader_only("name"), here.sync.once("job", key="k")][::order]:
        endpoint = decorate(endpoint)
    shown = inspect.signature(endpoint)
    assert (list(shown.parameters), shown.parameters["customer"].annotation) == (["customer"], int)
    assert shown.return_annotation is Customer
    assert copy.deepcopy(shown) == shown


def test_a_skipped_call_returns_null_if_the_annotation_allows_that(here):
    assert post(here.sync.once("name", key="k")(returning(Customer | None)), times=2)[0] is None


def test_methods_as_endpoints_and_dependencies(here):
    class Service:
        @here.locked(lambda customer, *_: f"c/{customer}")
        async def __call__(self, hold, customer: int = 7) -> Row:
            return hold.name

        @here.sync.once("job", key="k")
        def job(self, key) -> "Customer":
            return ROW

    def endpoint(name: Annotated[str, fastapi.Depends(Service())]):
        return name

    assert post(endpoint)[0] == "c/7"
    assert post(Service().job)[0] == PUBLIC


class Request:
    method = "POST"
    user = "ada"


#: Each of these returns "ada/7" for a view that is called with a `Request` and `pk=7`.
VIEW_NAMES = [
    lambda request, pk: f"{request.user}/{pk}",
    lambda pk, request: f"{request.user}/{pk}",
    lambda self, pk: f"{self.request.user}/{pk}",
    lambda pk, **rest: f"{rest['request'].user}/{pk}",
    lambda request, *_, **__: f"{request.user}/7",
    lambda _, request, pk: f"{request.user}/{pk}",
]


@pytest.mark.parametrize("name", VIEW_NAMES)
@pytest.mark.parametrize("decorator", ["locked", "once"])
@pytest.mark.parametrize("is_async", [False, True])
@pytest.mark.parametrize("directly", [False, True])
def test_a_django_view_s_method(here, name, decorator, is_async, directly):
    method_decorator = pytest.importorskip("django.utils.decorators").method_decorator
    names = []

    def recorded(*arguments, **keywords):
        names.append(name(*arguments, **keywords))
        return names[-1]

    recorded.__signature__ = inspect.signature(name)
    options = {"key": "k"} if decorator == "once" else {}
    decorate = getattr(here if is_async else here.sync, decorator)(recorded, **options)

    def method(self, hold, request, pk):
        return hold.token > 0, request.user, pk

    async def async_method(self, hold, request, pk):
        return method(self, hold, request, pk)

    with warnings.catch_warnings():
        warnings.simplefilter("error")

        class Order(pytest.importorskip("django.views").View):
            post = (decorate if directly else method_decorator(decorate))(async_method if is_async else method)

    result = Order.as_view()(Request(), pk=7)
    assert (asyncio.run(result) if is_async else result) == (True, "ada", 7)
    assert names == ["ada/7"]


@pytest.mark.parametrize("name", [lambda first, **rest: f"{first.user}/{rest['pk']}", lambda r, pk: f"{r.user}/{pk}"])
def test_other_name_functions_get_the_arguments_that_method_decorator_passes(here, name):
    method_decorator = pytest.importorskip("django.utils.decorators").method_decorator

    class Order:
        @method_decorator(here.sync.locked(name))
        def post(self, request, pk, hold):
            return hold.name

    assert Order().post(Request(), pk=7) == "ada/7"


@pytest.mark.parametrize("name", [*VIEW_NAMES[:2], lambda pk: f"ada/{pk}", lambda request: f"{request.user}/7"])
@pytest.mark.parametrize("place", ["dispatch", "as_view", "as_view of a decorated dispatch"])
def test_a_whole_django_view(here, name, place):
    method_decorator = pytest.importorskip("django.utils.decorators").method_decorator
    exempt = pytest.importorskip("django.views.decorators.csrf").csrf_exempt
    locked = here.sync.locked(name)

    class Order(pytest.importorskip("django.views").View):
        def post(self, request, pk):
            return here.sync.lock("ada/7").locked()

    if place != "as_view":
        method_decorator([locked, exempt] if place == "dispatch" else exempt, name="dispatch")(Order)
    view = Order.as_view() if place == "dispatch" else locked(Order.as_view())
    assert view(Request(), pk=7) is True


@pytest.mark.parametrize("is_async", [False, True])
def test_run_under_method_decorator_fails_and_leaves_the_key_to_the_method(here, is_async):
    def result(value):
        return asyncio.run(value) if is_async else value

    async def async_method(self, request):
        return "sent"

    method_decorator = pytest.importorskip("django.utils.decorators").method_decorator
    once = (here if is_async else here.sync).once("report", key="k", attempts=1)

    class Report(pytest.importorskip("django.views").View):
        post = method_decorator(once)(async_method if is_async else lambda self, request: "sent")

    view = Report()
    with pytest.raises(TypeError, match="method_decorator"):
        result(view.post.run(Request()))
    # The other attributes need only the job's name.
    result(view.post.pause())
    assert result(view.post(Request())) is None
    assert result(view.post.resume())
    assert [result(view.post(Request())) for _ in range(2)] == ["sent", None]


def test_a_schedule_under_method_decorator_records_no_success(tmp_path, caplog):
    method_decorator = pytest.importorskip("django.utils.decorators").method_decorator
    with coord.open(data_dir=tmp_path, registry=None, options=STEADY) as here:

        class Reports:
            @method_decorator(here.schedule("report", 1))
            def send(self):
                pass

        until(lambda: "method_decorator" in caplog.text or Reports.send.last_success(), "the timer runs the job")
        with pytest.raises(TypeError, match="method_decorator"):
            Reports().send.run()
        assert Reports.send.last_success() is None


def test_the_decorators_of_a_flask_view(here):
    app = pytest.importorskip("flask").Flask("shop")

    class Order(pytest.importorskip("flask.views").MethodView):
        decorators = (here.sync.locked(lambda pk: f"order/{pk}"),)

        def post(self, shop, pk):
            return [here.sync.lock("order/7").locked()]

    app.add_url_rule("/<shop>/<pk>", view_func=Order.as_view("order"))
    assert app.test_client().post("/acme/7").json == [True]


@pytest.mark.parametrize("name", [lambda customer: f"c/{customer}", lambda customer, *_: f"c/{customer}"])
def test_a_bound_celery_task(here, name):
    app = pytest.importorskip("celery").Celery("shop", set_as_current=False)

    @app.task(bind=True, shared=False)
    @here.sync.locked(name)
    def charge(self, hold, customer) -> Customer:
        return hold.name

    assert charge.apply((7,)).get() == charge.apply((), {"customer": 7}).get() == "c/7"
