"""Background-thread code that members and clients share."""

from coord.system.platforms import check_platform

# On Windows `import coord` skips the engine, but `coord.aio`, `coord.contrib` and `coord.testing` import it.
check_platform()
