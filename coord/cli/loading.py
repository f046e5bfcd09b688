"""Ends the lazy phase of a command, before it runs.

The modules that build the parsers defer their imports with `lazy import`, so that help, usage errors and the completion
are quick. No command runs in that state, because a child that is forked during a lazy import hangs.
"""

import sys


def resolve_lazy_imports() -> None:
    """Perform the lazy imports of the command's loaded modules, and of the modules that they load."""
    resolved: set[str] = set()
    while names := {name for name in list(sys.modules) if name.startswith("coord.cli.")} - resolved:
        for name in sorted(names):
            for attribute in list(vars(sys.modules[name])):
                getattr(sys.modules[name], attribute)
        resolved |= names


def load_everything() -> None:
    """Load the library and the modules that commands import on demand, so that the package may be replaced later.

    As in an application, the metrics and the backends with optional dependencies are loaded when the client starts.
    """
    import coord._public
    import coord.cli.cluster.database_status
    import coord.cli.connection.job_store
    import coord.cli.connection.store_groups
    import coord.cli.jobs.once_connection  # noqa: F401
