"""Keeps the response model of a FastAPI endpoint whose signature a decorator has replaced.

FastAPI removes the fields of a response that the endpoint's return annotation does not declare. It also raises at
import for an annotation that it cannot use, so the new signature shows only the models that FastAPI accepts.
"""

from __future__ import annotations

import sys
from collections.abc import Callable
from dataclasses import is_dataclass
from functools import cached_property
from inspect import Signature, signature, unwrap
from types import NoneType, SimpleNamespace, UnionType
from typing import Annotated, Any, Union, get_args, get_origin, get_type_hints

from coord._features.usage import misuse
from coord._platform.callbacks import implementation, name_of

if sys.version_info >= (3, 14):
    from annotationlib import Format


class ShownSignature(Signature):
    """The signature of a decorated function, whose return annotation is a response model or empty.

    The annotation is computed when it is read, because a function can be decorated before FastAPI is imported.
    """

    #: The function that declares the annotation. None after `replace` has set another annotation.
    function: Callable[..., Any] | None = None
    #: Whether a call can return None without running the function.
    may_skip = False

    @property
    def return_annotation(self) -> Any:
        if self.function is None or "fastapi" not in sys.modules:
            return super().return_annotation
        return self._response_model

    def replace(self, **changes: Any) -> ShownSignature:
        """Keep the response model in a copy, such as the signature of a bound method."""
        copy = super().replace(**changes)
        if "return_annotation" not in changes:
            vars(copy).update(vars(self))
        return copy

    @cached_property
    def _response_model(self) -> Any:
        assert self.function is not None
        try:
            model = _resolved_annotation(self.function)
            if not _contains_model(model):
                return self.empty
        except Exception:  # an annotation is an arbitrary expression, and the application works without it
            return self.empty
        is_supported = _is_model(model)
        try:
            if self.may_skip:
                model = model | None
            # Only FastAPI can decide whether it supports every field, both in a route and in the OpenAPI schema.
            trial = sys.modules["fastapi"].FastAPI()
            trial.add_api_route("/", lambda: None, response_model=model)
            trial.openapi()
        except Exception as error:  # showing the model would crash the application's import or its OpenAPI page
            if is_supported:
                reason = f"FastAPI cannot use it as a response model yet ({type(error).__name__})"
                self._warn(reason, "Define every type of the model above the route, or pass")
            return self.empty
        if not is_supported:
            self._warn("it is not a single model, or a list or an optional of one", "Pass")
            return self.empty
        return model

    def _warn(self, reason: str, remedy: str) -> None:
        assert self.function is not None
        misuse.warn(
            f"response model of {name_of(self.function)}",  # one harmless function must not hide an endpoint's leak
            "coord hides the return annotation of %s from FastAPI, because %s. If this function is an endpoint, its "
            "responses keep the fields that the model omits. %s response_model= to the route.",
            name_of(self.function),
            reason,
            remedy,
        )


def _resolved_annotation(fn: Callable[..., Any]) -> Any:
    """Return the return annotation of `fn` with its strings evaluated. The parameters' annotations may be undefined."""
    if sys.version_info >= (3, 14):
        declared = signature(fn, annotation_format=Format.FORWARDREF)
    else:
        declared = signature(fn)
    names = getattr(unwrap(implementation(unwrap(fn))), "__globals__", {})
    holder = SimpleNamespace(__annotations__={"return": declared.return_annotation})
    # With separate locals, `typing` does not reuse the value that the same string had in another module.
    return get_type_hints(holder, names, {}, include_extras=True)["return"]


def _contains_model(annotation: Any) -> bool:
    """Return whether a model occurs anywhere in `annotation`, as in a union of models or a dict of them."""
    return _is_model(annotation) or any(map(_contains_model, get_args(annotation)))


def _is_model(annotation: Any) -> bool:
    """Return whether `annotation` is a Pydantic model or a dataclass, which may be in a list or an optional."""
    origin = get_origin(annotation)
    if origin is Annotated:
        return _is_model(get_args(annotation)[0])
    if origin in (list, Union, UnionType):
        members = [one for one in get_args(annotation) if one is not NoneType]
        return len(members) == 1 and _is_model(members[0])
    cls = origin or annotation
    bases = tuple(sys.modules[name].BaseModel for name in ("pydantic", "pydantic.v1") if name in sys.modules)
    return isinstance(cls, type) and (is_dataclass(cls) or issubclass(cls, bases))
