"""Binds the arguments of decorated functions.

Used by `locked`, `leader_only`, `once` and `schedule`, in both the sync and the async API.

A decorator injects some parameters, such as `hold`. The wrapper's signature shows only the other parameters, because
frameworks build their calls from it, and the wrapper accepts the calls that this signature allows.
"""

import re
import warnings
import weakref
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from functools import partial, update_wrapper
from inspect import BoundArguments, Parameter, Signature, isawaitable, unwrap
from types import MethodType
from typing import Any, NoReturn, Protocol

from coord._features.running.skips import Skipper
from coord._features.shown_signature import ShownSignature, has_strings, hide_annotations, signature_of
from coord._features.usage import decorator_order, misuse
from coord._features.usage.callbacks import check_callable, check_result, check_sync, implementation, is_async, name_of

#: The name of a lock or job: a literal string, or a function of the call's arguments.
Name = str | Callable[..., str]

#: The field names in "{customer}", "{order.id}", "{}" and "%(customer)s".
_FIELD = re.compile(r"(?:\{|%\()(\w*)[}).\[!:]")
_POSITIONAL = (Parameter.POSITIONAL_ONLY, Parameter.POSITIONAL_OR_KEYWORD, Parameter.VAR_POSITIONAL)
_NAMED = (Parameter.POSITIONAL_OR_KEYWORD, Parameter.KEYWORD_ONLY)
_VARIADIC = (Parameter.VAR_POSITIONAL, Parameter.VAR_KEYWORD)
_INSTANCES = ("self", "cls")
#: The attribute of a wrapper that lists its `leader_only` decorators, outermost first. `functools.wraps`
#: copies it to the wrappers of outer decorators.
_GUARDS = "_coord_guards"
#: The same for all of its decorators that can skip the function.
_SKIPPERS = "_coord_skippers"
#: The attribute that has the `id` of the outermost `leader_only` wrapper, so that its copies can be told apart.
_GUARD_ID = "_coord_guard_id"
#: Stands for the instance of a method if a framework only creates it during the call.
_UNKNOWN = sentinel("_UNKNOWN")


class Guard(Protocol):
    """The `leader_only` of one function, as a job's decorator above it uses it."""

    election: str

    def admits(self, *, may_campaign: bool) -> bool:
        """Return whether a call would run the function. Campaigns, blocks and raises like that call.

        Without `may_campaign`, return True if the process has no candidate, and so leave the decision to the call.
        """

    def limit_campaign(self, *, is_in_background: bool, is_direct: bool) -> Callable[[bool], None] | None:
        """Make a campaign for one run provisional, unless this process should remain a candidate. Never blocks.

        Returns None, or the function that ends the limit. Its argument is whether to wait for the lock's release.
        """

    def leads(self) -> bool:
        """Return whether this process is known to lead. Never blocks."""

    def is_standby(self) -> bool:
        """Return whether a call is known to be skipped, without starting or awaiting a campaign. Never blocks."""

    def reject(self) -> None:
        """Raise NotHeld if the application has asked for that instead of a skipped call."""


class Decorated:
    """A function wrapped by one of coord's decorators. To invoke it, use `prepare` and then `call` or `call_async`."""

    def __init__(
        self,
        fn: Any,
        decorator: str,
        injected: Sequence[str],
        name: Name = "",
        *,
        asynchronous: bool = False,
    ) -> None:
        """Validate `fn`, and raise TypeError if the decorator cannot run it, or if `name` is a template.

        decorator: the decorator's name, for messages.
        injected: the parameters that the decorator supplies if `fn` declares them.
        asynchronous: the wrapper uses `call_async`, so `fn` may be a coroutine function.
        """
        self._method_type = type(fn) if isinstance(fn, classmethod | staticmethod) else None
        self._fn: Callable[..., Any] = fn.__func__ if self._method_type else fn
        (check_callable if asynchronous else check_sync)(self._fn, decorator)
        self._decorator, self._name = decorator, name
        #: The function's name, for messages.
        self.label = name_of(self._fn)
        self.is_async = is_async(self._fn)
        self._is_dummy = _is_django_dummy(self._fn)
        #: The `leader_only` decorators of the function. `wrap` passes them on to outer decorators.
        self.guards: tuple[Guard, ...] = _listed(self._fn, _GUARDS)
        self.skippers: tuple[Skipper, ...] = _listed(self._fn, _SKIPPERS)
        #: Whether no other decorator is above the outermost guard. Such a decorator may lead for only one call.
        self.has_direct_guard = _is_guard(self._fn)
        declared = signature_of(self._fn)
        self._wraps_generator = decorator_order.wraps_generator(self._fn)
        #: The argument for the signature's `self`, if a framework has bound it and calls therefore omit it.
        self._omitted = _omitted_instance(self._fn, declared)
        self._injected = _injection_points(declared, injected, self.label, len(self._omitted))
        self._shown = Signature([one for one in declared.parameters.values() if one.name not in self._injected])
        self._has_strings = has_strings(declared)
        # Another decorator may supply or consume arguments, and still show the signature of the function that it wraps.
        self._signature_is_exact = not any(hasattr(one, "__wrapped__") for one in (self._fn, implementation(self._fn)))
        if not self._signature_is_exact and _takes_other_positions(self._fn, declared):
            self._injected = dict.fromkeys(self._injected)
        # The timer calls a regular function on its own thread.
        if asynchronous and decorator != "schedule" and not self._is_dummy:
            _warn_of_blocking(self._fn, decorator)
        if callable(name):
            check_sync(name, f"{decorator}(name=...)")
            self._name_signature = signature_of(name)
        else:
            _refuse_template(name, declared, decorator)
        if decorator != "schedule":
            decorator_order.record_guarded(self._fn)

    def add_skipper(self, reason: str) -> Skipper:
        """Tell the jobs above this decorator that it may skip the function, and return its record of that."""
        self.skippers = (Skipper(reason), *self.skippers)
        return self.skippers[0]

    def takes(self, parameter: str) -> bool:
        """Return whether the function declares the injected `parameter`."""
        return parameter in self._injected

    def prepare(self, arguments: Sequence[Any], keywords: Mapping[str, Any]) -> str:
        """Check the arguments of a call, and return the lock or job name for that call. The name is not validated.

        Raises TypeError if the arguments do not match the signature, so call this before acquiring a lock.
        """
        name = self._name
        if not self._signature_is_exact and not callable(name):
            return name
        bind = self._shown.bind if self._signature_is_exact else self._shown.bind_partial
        keywords = {key: value for key, value in keywords.items() if key not in self._injected}
        try:
            passed = bind(*arguments, **keywords)
        except TypeError as error:
            raise TypeError(f"{self.label}() was not called: {error}") from None
        if not callable(name):
            return name
        passed.apply_defaults()
        actual = passed
        if self._omitted:
            with suppress(TypeError):  # another decorator consumes an argument
                actual = bind(*self._omitted, *arguments, **keywords)
                actual.apply_defaults()
        positional, named = self._name_arguments(passed, actual)
        return check_result(name(*positional, **named), f"{self._decorator}(name=...)")

    def _name_arguments(self, passed: BoundArguments, actual: BoundArguments) -> tuple[Sequence[Any], dict[str, Any]]:
        """Return the arguments for the name function.

        The order of the attempts must stay, or processes of different releases would compute different names.

        passed: the arguments as the wrapper received them.
        actual: the arguments as the function receives them, which includes an omitted instance.
        """
        wanted = self._name_signature.parameters
        shown = self._shown.parameters
        values = {key: value for key, value in actual.arguments.items() if value is not _UNKNOWN}
        if all(one.kind in _NAMED and key in shown for key, one in wanted.items()):
            return (), {key: value for key, value in values.items() if key in wanted}
        values = {key: value for key, value in values.items() if shown[key].kind not in _VARIADIC}
        has_rest = any(one.kind == Parameter.VAR_KEYWORD for one in wanted.values())
        by_name = {key: value for key, value in (actual.kwargs | values).items() if has_rest or key in wanted}
        attempts = [(passed.args, passed.kwargs)]
        if has_rest or by_name:
            attempts.append(((), by_name))
        if values.keys() & _INSTANCES:
            attempts.append((actual.args, actual.kwargs))
        for positional, named in attempts:
            try:
                bound = self._name_signature.bind(*positional, **named)
            except TypeError:
                continue
            return (bound.args, bound.kwargs) if self._realign(bound, values) else (positional, named)
        return attempts[0]  # the name function raises the TypeError

    def _realign(self, bound: BoundArguments, values: Mapping[str, Any]) -> bool:
        """Give each of the name function's parameters the value of the same name. Return whether `bound` changed."""
        wanted = bound.signature.parameters
        given = {key: value for key, value in bound.arguments.items() if wanted[key].kind not in _VARIADIC}
        wrong = [key for key in given if key in values and given[key] is not values[key]]
        inner = getattr(self._fn, "__wrapped__", None)
        is_only_bound = self._omitted and isinstance(self._fn, partial) and not hasattr(inner, "__wrapped__")
        if not (self._signature_is_exact or is_only_bound):
            # If another decorator supplies an argument, the positions are right and `values` is shifted. Only the
            # instance of a method is certain.
            instance = values.get("self", values.get("cls", _UNKNOWN))
            wrong = [key for key in wrong if given[key] is instance or values[key] is instance]
        if not wrong:
            return False
        bound.apply_defaults()
        for key, one in wanted.items():
            if key in values and one.kind not in _VARIADIC:
                bound.arguments[key] = values[key]
            elif one.default is not one.empty and one.kind in _POSITIONAL:
                bound.arguments[key] = one.default
        return True

    def call(self, arguments: Sequence[Any], keywords: Mapping[str, Any], **values: Any) -> Any:
        """Call the function, and fill in its injected parameters from `values`.

        Raises TypeError if it returns an awaitable or a generator.
        """
        return check_result(self.invoke(arguments, keywords, values), self._decorator)

    async def call_async(self, arguments: Sequence[Any], keywords: Mapping[str, Any], **values: Any) -> Any:
        """Like `call`, but await the function's result if it is awaitable."""
        result = self.invoke(arguments, keywords, values)
        return check_result(await result if isawaitable(result) else result, self._decorator)

    def wrap(
        self, wrapper: Callable[..., Any], run: Callable[..., Any] | None = None, **methods: Callable[..., Any]
    ) -> Any:
        """Copy the function's name, docstring and public signature to `wrapper`, and return the decorated function.

        run: becomes the attribute `run`. On a method, it is bound to the same instance or class as the method.
        methods: become further attributes, and are never bound.
        """
        # Partials and callable objects have no name for `update_wrapper` to copy.
        wrapper.__name__ = self.label.removesuffix(".__call__").rpartition(".")[2]
        update_wrapper(wrapper, self._fn)
        if self.guards:
            setattr(wrapper, _GUARDS, self.guards)
        if self.skippers:
            setattr(wrapper, _SKIPPERS, self.skippers)
        if self._decorator == "schedule":
            # Not the function below, which may also be the function of another job.
            decorator_order.record_registered(wrapper)
        if self._decorator == "leader_only":
            setattr(wrapper, _GUARD_ID, id(wrapper))
        # Celery checks calls against an explicit signature, although another decorator may supply an argument.
        is_explicit = bool(self._injected) or "__signature__" in vars(wrapper)
        if self._injected:
            hide_annotations(wrapper, self._fn, self._injected)
        if self._injected or self._has_strings:
            wrapper.__signature__ = ShownSignature(self._fn, self._injected)  # type: ignore[attr-defined]
        if run is not None or hasattr(wrapper, "run") or not is_explicit:
            _accept_any_keywords(wrapper)
        if run is not None:
            # A run that failed only in `invoke` would use up an attempt of the real method, and delay its next one.
            vars(wrapper).update(methods, run=self._refuse_dummy if self._is_dummy else run)
            if self._method_type is classmethod:
                return update_wrapper(_ClassMethodJob(wrapper), wrapper)
            if self._method_type is None and self._is_method():
                return update_wrapper(_MethodJob(wrapper), wrapper)
        return wrapper if self._method_type is None else self._method_type(wrapper)

    def invoke(self, arguments: Sequence[Any], keywords: Mapping[str, Any], values: Mapping[str, Any]) -> Any:
        """Call the function in the same way as `call`, but do not reject any result."""
        if self._is_dummy:
            self._refuse_dummy()
        positional, named = list(arguments), dict(keywords)
        for name, position in self._injected.items():
            if position is not None and position < len(positional):
                positional.insert(position, values[name])
                named.pop(name, None)
            else:
                named[name] = values[name]
        result = self._fn(*positional, **named)
        if self._wraps_generator:
            decorator_order.refuse_context_manager(result, self.label)
        if result is not None and self._decorator == "locked":
            misuse.check_locked_result(result, self.label)
        return result

    def _refuse_dummy(self, /, *arguments: Any, **keywords: Any) -> NoReturn:
        raise TypeError(
            f"The job cannot run, because Django's method_decorator has passed {self._decorator} a dummy function "
            "instead of the method. Apply `once` directly to the method, and `schedule` to a function or a bound "
            "method."
        )

    def _is_method(self) -> bool:
        """Return whether the function is defined in a class body and has `self` or `cls` as its first parameter."""
        scope = self.label.rpartition(".")[0]
        in_class = bool(scope) and not scope.endswith("<locals>")
        return in_class and next(iter(self._shown.parameters), "") in _INSTANCES


def _listed(fn: Callable[..., Any], attribute: str) -> tuple[Any, ...]:
    found = (getattr(one, attribute, None) for one in (fn, implementation(fn)))
    return next((guards for guards in found if isinstance(guards, tuple)), ())  # a mock has every attribute


def _is_guard(fn: Callable[..., Any]) -> bool:
    function = implementation(fn)
    return getattr(function, _GUARD_ID, None) == id(getattr(function, "__func__", function))


def _is_django_dummy(fn: Callable[..., Any]) -> bool:
    """Return whether `fn` is the empty function on which Django's `method_decorator` tries each decorator.

    Django never calls the result, but copies its attributes, such as `run`, to the method. It decorates the real method
    again for each call.
    """
    try:
        return getattr(unwrap(implementation(fn)), "__module__", "") == "django.utils.decorators"
    except ValueError:  # a proxy can have an endless chain of `__wrapped__`
        return False


def _omitted_instance(fn: Callable[..., Any], declared: Signature) -> tuple[object, ...]:
    """Return the instance in a tuple if `fn` shows the signature of an unbound method, but is called without `self`.

    Django's `method_decorator` passes such a partial of the bound method. The function from `as_view()` has the same
    signature if `dispatch` is decorated, because it copies that method's `__wrapped__`.
    """
    first, second, *_ = *declared.parameters, "", ""
    if first not in _INSTANCES or not hasattr(fn, "__wrapped__"):
        return ()

    def is_bound(layer: Any) -> bool:
        return isinstance(layer, partial) and isinstance(layer.func, MethodType) and not layer.args

    if is_bound(layer := unwrap(fn, stop=is_bound)):
        shows_bound = isinstance(getattr(layer, "__wrapped__", layer.func), MethodType)
        return () if shows_bound else (layer.func.__self__,)
    is_view = hasattr(fn, "view_class") and second == "request"
    return (_UNKNOWN,) if is_view else ()


def _accept_any_keywords(job: Callable[..., Any]) -> None:
    """Move a job's signature behind `__wrapped__`, so that schedulers let a call with `key=` or `due=` through.

    Celery and APScheduler check a call against the job's own signature. Listing those keywords there is not an option,
    because web frameworks, which follow `__wrapped__`, would turn them into request parameters.
    """
    attributes = vars(job)
    if "__signature__" in attributes:
        function = attributes["__wrapped__"]
        described = attributes["__wrapped__"] = update_wrapper(partial(function), function)
        vars(described)["__signature__"] = attributes.pop("__signature__")


class _MethodJob(partial[Any]):
    """A job defined in a class body.

    Python would bind a plain function but not its `run` attribute. This class extends `partial` so that `inspect` still
    recognizes a coroutine function.
    """

    def __get__(self, instance: object, owner: type | None = None) -> Any:
        return self.func if instance is None else _bind_job(self.func, instance)


class _ClassMethodJob(partial[Any]):
    """A job that is a class method."""

    def __get__(self, instance: object, owner: type | None = None) -> Any:
        return _bind_job(self.func, owner or type(instance))


class _BoundJob(partial[Any]):
    """The `__func__` of a job that is bound as a method.

    Python looks up a bound method's unknown attributes on its `__func__`, so this class provides attributes such as
    `run`.
    """

    target: Callable[[], object]

    @property
    def run(self) -> Callable[..., Any]:
        job: Any = self.func
        target = self.target()

        def run(*arguments: Any, **keywords: Any) -> Any:
            # `billing.charge.run(billing)`, with an explicit instance, is supported too.
            explicit = arguments and arguments[0] is target
            return job.run(*(arguments if explicit else (target, *arguments)), **keywords)

        return run


#: Cached by job and target id while the target lives, because method equality and `WeakMethod` need a single object.
_bound_jobs: dict[tuple[object, int], _BoundJob] = {}


def _bind_job(job: Callable[..., Any], target: object) -> MethodType:
    key = job, id(target)
    if key in _bound_jobs:
        return MethodType(_bound_jobs[key], target)
    bound = _BoundJob(job)
    update_wrapper(bound, job)
    try:
        bound.target = weakref.ref(target, partial(_bound_jobs.pop, key))
    except TypeError:
        bound.target = lambda: target  # its class has `__slots__`
    else:
        bound = _bound_jobs.setdefault(key, bound)
    return MethodType(bound, target)


def ignoring_arguments(hook: Callable[..., Any]) -> Callable[..., object]:
    """Return a function that calls `hook`, and drops the arguments if `hook` cannot take any."""
    declared = signature_of(hook)
    if any(one.kind in _POSITIONAL for one in declared.parameters.values()) or _takes_other_positions(hook, declared):
        return hook

    # Not a subclass of `partial`: inside another `partial`, Python would bypass its `__call__`.
    def call(*ignored: object) -> object:
        return hook()

    async def call_async(*ignored: object) -> object:
        return await hook()

    wrapper = call_async if is_async(hook) else call
    wrapper.__qualname__ = name_of(hook)  # for log messages
    wrapper.__module__ = getattr(implementation(hook), "__module__", __name__)
    return wrapper


def _injection_points(declared: Signature, names: Sequence[str], label: str, omitted: int) -> dict[str, int | None]:
    """Return the position of each parameter that is listed in `names`, in declaration order.

    The position is None unless one of the caller's positional arguments can follow the parameter. It does not
    count the first `omitted` parameters.
    """
    parameters = list(declared.parameters.values())
    points: dict[str, int | None] = {}
    for position, parameter in enumerate(parameters):
        if parameter.name not in names or parameter.kind == Parameter.VAR_KEYWORD:
            continue
        if parameter.kind not in _NAMED:
            raise TypeError(f"Cannot decorate {label}, because `{parameter.name}` cannot be passed to it by keyword.")
        followed = any(later.kind in _POSITIONAL and later.name not in names for later in parameters[position:])
        points[parameter.name] = position - omitted if followed else None
    return points


def _takes_other_positions(wrapper: Callable[..., Any], declared: Signature) -> bool:
    """Return whether `wrapper` adds a positional parameter to the wrapped function.

    `wrapper` comes from another decorator. If it adds a parameter, the positions in the function's signature do not
    match the arguments of a call.
    """
    own = signature_of(wrapper, follow_wrapped=False).parameters.values()
    kinds = Parameter.POSITIONAL_ONLY, Parameter.POSITIONAL_OR_KEYWORD
    return any(one.kind in kinds and one.name not in declared.parameters for one in own)


def _warn_of_blocking(fn: Callable[..., Any], decorator: str) -> None:
    # Moving the call to a thread would break a function that needs the event loop to create its awaitable. A lambda or
    # a wrapper usually returns a coroutine.
    inner = unwrap(implementation(fn), stop=is_async)
    if not is_async(fn) and not is_async(inner) and getattr(inner, "__name__", "") != "<lambda>":
        warnings.warn(
            f"{name_of(fn)} is not a coroutine function, so the async {decorator} decorator calls it on the event "
            f"loop, where it blocks all other tasks. Use `async def`, or `here.sync.{decorator}` if it must block.",
            stacklevel=4,
        )


def _refuse_template(name: str, declared: Signature, decorator: str) -> None:
    parameters = declared.parameters
    if any(field in parameters or (parameters and not field) for field in _FIELD.findall(name)):
        remedy = "Pass a name without a placeholder."
        if decorator in ("locked", "once"):
            remedy = (
                "To derive the name from the arguments, pass a function, such as "
                f'`lambda customer: f"customer/{{customer}}"`. To keep the literal name, pass `lambda: {name!r}`.'
            )
        raise TypeError(
            f"The name {name!r} passed to {decorator} is not formatted, so all calls would share that name. {remedy}"
        )
