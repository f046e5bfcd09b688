"""Recognizes the exceptions with which a program asks to exit."""

from coord._platform.modules import loaded_class

#: The modules of command-line frameworks whose class `Exit` has an `exit_code`. Recent Typer does not use Click's.
_EXIT_MODULES = "click.exceptions", "asyncclick.exceptions", "typer"


def is_clean_exit(error: BaseException) -> bool:
    """Return whether `error` is a request to exit with status 0, or an exception group of only such requests."""
    if members := members_of(error):
        return all(map(is_clean_exit, members))
    if isinstance(error, SystemExit):
        return _is_success(error.code)
    return _is_instance(error, _EXIT_MODULES, "Exit") and _is_success(getattr(error, "exit_code", 1))


def members_of(error: BaseException) -> tuple[BaseException, ...]:
    """Return the exceptions in an exception group, or an empty tuple for any other exception."""
    return error.exceptions if isinstance(error, BaseExceptionGroup) else ()


def _is_instance(error: BaseException, modules: tuple[str, ...], name: str) -> bool:
    # An application's own module may have one of these names, and a test may have replaced a module with a mock.
    classes = (loaded_class(module, name) for module in modules)
    return any(isinstance(one, type) and isinstance(error, one) for one in classes)


def _is_success(code: object) -> bool:
    """Return whether `sys.exit(code)` has status 0. Any code except None or an integer is an error message."""
    return code is None or (isinstance(code, int) and code == 0)
