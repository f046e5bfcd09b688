"""The signature and the annotations that a framework sees on a decorated function.

They are those of the function itself, without the parameters that coord injects. FastAPI finds an endpoint's
dependencies and its response model there, so a lost annotation can skip an authorization or send a hidden field.
"""

import inspect
from annotationlib import Format, get_annotations
from collections.abc import Callable, Collection
from contextlib import suppress
from inspect import Parameter, Signature, signature, unwrap
from types import MappingProxyType, NoneType
from typing import Any, ForwardRef, get_type_hints

from coord._features.usage.callbacks import implementation


def signature_of(fn: Callable[..., Any], *, follow_wrapped: bool = True) -> Signature:
    """Return the signature of `fn`. Its annotations may have names that exist only for type checkers."""
    try:
        return signature(fn, follow_wrapped=follow_wrapped, annotation_format=Format.FORWARDREF)
    except ValueError:
        # Some built-in functions have no signature.
        return signature(lambda *arguments, **keywords: None)


def has_strings(declared: Signature) -> bool:
    """Return whether a framework needs the function's module to resolve an annotation."""
    annotations = declared.return_annotation, *(one.annotation for one in declared.parameters.values())
    return any(isinstance(annotation, str) for annotation in annotations)


class ShownSignature(Signature):
    """The signature of `fn` without the `hidden` parameters, and with its strings resolved where that is possible.

    A framework cannot resolve these strings itself: `inspect` ignores `eval_str` for an explicit signature, and older
    releases of FastAPI search the wrapper's module. Each read resolves them again, because a name may be defined
    between the function and its route.
    """

    def __init__(self, fn: Callable[..., Any], hidden: Collection[str]) -> None:
        super().__init__()
        self._fn, self._hidden = fn, hidden

    @property
    def parameters(self) -> MappingProxyType[str, Parameter]:
        shown = [one for one in signature_of(self._fn).parameters.values() if one.name not in self._hidden]
        return MappingProxyType({one.name: one.replace(annotation=self._resolved(one.annotation)) for one in shown})

    @property
    def return_annotation(self) -> Any:
        return self._resolved(signature_of(self._fn).return_annotation)

    def replace(self, **changes: Any) -> Any:
        current = {"parameters": list(self.parameters.values()), "return_annotation": self.return_annotation}
        return Signature(**current | changes)

    def __reduce__(self) -> Any:
        return self.replace().__reduce__()

    def _resolved(self, annotation: Any) -> Any:
        """Evaluate a string as far as possible. An undefined name is left for the framework to report or to ignore."""
        if not isinstance(annotation, str):
            return annotation

        def holder() -> None:
            """Carry one annotation, so that an undefined name in another one has no effect."""

        with suppress(Exception):  # an annotation is an arbitrary expression
            function = unwrap(implementation(unwrap(self._fn)))
            names = getattr(function, "__globals__", {})
            # With separate locals, `typing` does not reuse the value that the same string had in another module.
            local = {one.__name__: one for one in getattr(function, "__type_params__", ())}
            holder.__annotations__ = {"value": annotation}
            # This step keeps the dependency in `Annotated["Undefined", Depends(...)]`, for which the next step fails.
            holder.__annotations__ = inspect.get_annotations(holder, globals=names, locals=local, eval_str=True)
            annotation = holder.__annotations__["value"]
            annotation = get_type_hints(holder, names, local, include_extras=True)["value"]
        return None if annotation is NoneType else annotation


def hide_annotations(wrapper: Any, fn: Callable[..., Any], hidden: Collection[str]) -> None:
    """Remove the `hidden` parameters from the annotations that `wrapper` has copied from `fn`."""

    def shown(annotations: dict[str, Any]) -> dict[str, Any]:
        return {name: annotation for name, annotation in annotations.items() if name not in hidden}

    def annotate(requested: int, /) -> dict[str, Any]:
        if requested != Format.VALUE:
            return shown(get_annotations(fn, format=Format(requested)))
        # Only the undefined name of a shown parameter may raise NameError.
        found = shown(get_annotations(fn, format=Format.FORWARDREF))
        return shown(get_annotations(fn)) if any(isinstance(one, ForwardRef) for one in found.values()) else found

    wrapper.__annotate__ = annotate
