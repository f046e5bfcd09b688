"""Binds the arguments of decorated functions.

Used by `locked`, `leader_only`, `once` and `schedule`, in both the sync and the async API.

A decorator injects some parameters, such as `hold`. The wrapper's signature shows only the other parameters, because
frameworks build their calls from it, and the wrapper accepts the calls that this signature allows.
"""

from __future__ import annotations

import re
import sys
import warnings
import weakref
from collections.abc import Callable, Mapping, Sequence
from functools import partial, update_wrapper
from inspect import BoundArguments, Parameter, Signature, isawaitable, signature, unwrap
from types import MethodType
from typing import Any

from coord._features.usage import misuse
from coord._platform.callbacks import check_callable, check_result, check_sync, implementation, is_async, name_of

if sys.version_info >= (3, 14):
    from annotationlib import Format

#: The name of a lock or job: a literal string, or a function of the call's arguments.
Name = str | Callable[..., str]

#: The field names in "{customer}", "{order.id}", "{}" and "%(customer)s".
_FIELD = re.compile(r"(?:\{|%\()(\w*)[}).\[!:]")
_POSITIONAL = (Parameter.POSITIONAL_ONLY, Parameter.POSITIONAL_OR_KEYWORD, Parameter.VAR_POSITIONAL)
_NAMED = (Parameter.POSITIONAL_OR_KEYWORD, Parameter.KEYWORD_ONLY)
_VARIADIC = (Parameter.VAR_POSITIONAL, Parameter.VAR_KEYWORD)


class Decorated:
    """A function wrapped by one of coord's decorators. To invoke it, use `prepare` and then `call` or `call_async`."""

    def __init__(
        self, fn: Any, decorator: str, injected: Sequence[str], name: Name = "", *, asynchronous: bool = False
    ) -> None:
        """Validate `fn`, and raise TypeError if the decorator cannot run it. Warn if `name` looks like a template.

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
        declared = signature_of(self._fn)
        (misuse.record_registered if decorator == "schedule" else misuse.record_guarded)(self._fn)
        self._wraps_generator = misuse.wraps_generator(self._fn)
        self._injected = _injection_points(declared, injected, self.label)
        self._shown = Signature([one for one in declared.parameters.values() if one.name not in self._injected])
        # Another decorator may supply or consume arguments, and still show the signature of the function that it wraps.
        self._signature_is_exact = not any(hasattr(one, "__wrapped__") for one in (self._fn, implementation(self._fn)))
        if not self._signature_is_exact and _takes_other_positions(self._fn, declared):
            self._injected = dict.fromkeys(self._injected)
        if asynchronous and decorator != "schedule":  # the timer calls a regular function on its own thread
            _warn_of_blocking(self._fn, decorator)
        #: The parameters to pass to the name function by keyword; None if it takes the same arguments as the call.
        self._name_parameters: list[str] | None = None
        if callable(name):
            check_sync(name, f"{decorator}(name=...)")
            name_parameters = signature_of(name).parameters
            if all(one.kind in _NAMED and one.name in self._shown.parameters for one in name_parameters.values()):
                self._name_parameters = list(name_parameters)
        else:
            _warn_of_template(name, declared, decorator)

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
        try:
            bound = bind(*arguments, **{key: value for key, value in keywords.items() if key not in self._injected})
        except TypeError as error:
            raise TypeError(f"{self.label}() was not called: {error}") from None
        if not callable(name):
            return name
        bound.apply_defaults()
        if self._name_parameters is None:
            result = _call_with_all(name, bound)
        else:
            result = name(**{key: value for key, value in bound.arguments.items() if key in self._name_parameters})
        return check_result(result, f"{self._decorator}(name=...)")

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
        if self._injected:
            wrapper.__signature__ = self._shown  # type: ignore[attr-defined]
        if run is not None or hasattr(wrapper, "run"):
            _accept_any_keywords(wrapper)
        if run is not None:
            vars(wrapper).update(methods, run=run)
            if self._method_type is classmethod:
                return update_wrapper(_ClassMethodJob(wrapper), wrapper)
            if self._method_type is None and self._is_method():
                return update_wrapper(_MethodJob(wrapper), wrapper)
        return wrapper if self._method_type is None else self._method_type(wrapper)

    def invoke(self, arguments: Sequence[Any], keywords: Mapping[str, Any], values: Mapping[str, Any]) -> Any:
        """Call the function in the same way as `call`, but do not reject any result."""
        positional, named = list(arguments), dict(keywords)
        for name, position in self._injected.items():
            if position is not None and position < len(positional):
                positional.insert(position, values[name])
                named.pop(name, None)
            else:
                named[name] = values[name]
        result = self._fn(*positional, **named)
        if self._wraps_generator:
            misuse.check_generator_result(result, self.label)
        if result is not None and self._decorator == "locked":
            misuse.check_locked_result(result, self.label)
        return result

    def _is_method(self) -> bool:
        """Return whether the function is defined in a class body and has `self` or `cls` as its first parameter."""
        scope = self.label.rpartition(".")[0]
        in_class = bool(scope) and not scope.endswith("<locals>")
        return in_class and next(iter(self._shown.parameters), "") in ("self", "cls")


def _call_with_all(name: Callable[..., str], bound: BoundArguments) -> str:
    """Call a name function with all arguments of a call. Use keywords if it has `**rest` and rejects the positions."""
    try:
        return name(*bound.args, **bound.kwargs)
    except TypeError:
        declared = signature_of(name)
        has_rest = any(one.kind == Parameter.VAR_KEYWORD for one in declared.parameters.values())
        if not has_rest or _accepts(declared, bound):
            raise
    parameters = bound.signature.parameters
    named = {key: value for key, value in bound.arguments.items() if parameters[key].kind not in _VARIADIC}
    return name(**(bound.kwargs | named))


def _accepts(declared: Signature, bound: BoundArguments) -> bool:
    try:
        declared.bind(*bound.args, **bound.kwargs)
    except TypeError:
        return False
    return True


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


def signature_of(fn: Callable[..., Any], *, follow_wrapped: bool = True) -> Signature:
    """Return the signature of `fn` without evaluating annotations, whose names may only exist for type checkers."""
    try:
        if sys.version_info >= (3, 14):
            return signature(fn, follow_wrapped=follow_wrapped, annotation_format=Format.STRING)
        return signature(fn, follow_wrapped=follow_wrapped)
    except ValueError:
        # Some built-in functions have no signature.
        return signature(lambda *arguments, **keywords: None)


def ignoring_arguments(hook: Callable[..., Any]) -> Callable[..., object]:
    """Return a function that calls `hook`, and drops the arguments if `hook` cannot take any."""
    declared = signature_of(hook)
    if any(one.kind in _POSITIONAL for one in declared.parameters.values()) or _takes_other_positions(hook, declared):
        return hook

    # Not a subclass of `partial`: inside another `partial`, Python 3.14 would bypass its `__call__`.
    def call(*ignored: object) -> object:
        return hook()

    async def call_async(*ignored: object) -> object:
        return await hook()

    wrapper = call_async if is_async(hook) else call
    wrapper.__qualname__ = name_of(hook)  # for log messages
    wrapper.__module__ = getattr(implementation(hook), "__module__", __name__)
    return wrapper


def _injection_points(declared: Signature, names: Sequence[str], label: str) -> dict[str, int | None]:
    """Return the position of each parameter that is listed in `names`, in declaration order.

    The position is None unless one of the caller's positional arguments can follow the parameter.
    """
    parameters = list(declared.parameters.values())
    points: dict[str, int | None] = {}
    for position, parameter in enumerate(parameters):
        if parameter.name not in names or parameter.kind == Parameter.VAR_KEYWORD:
            continue
        if parameter.kind not in _NAMED:
            raise TypeError(f"Cannot decorate {label}, because `{parameter.name}` cannot be passed to it by keyword.")
        followed = any(later.kind in _POSITIONAL and later.name not in names for later in parameters[position:])
        points[parameter.name] = position if followed else None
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


def _warn_of_template(name: str, declared: Signature, decorator: str) -> None:
    parameters = declared.parameters
    if any(field in parameters or (parameters and not field) for field in _FIELD.findall(name)):
        warnings.warn(
            f"The name {name!r} passed to {decorator} is not formatted, so all calls share the same name. To derive "
            'the name from the arguments, pass a function, such as `lambda customer: f"customer/{customer}"`.',
            stacklevel=4,
        )
