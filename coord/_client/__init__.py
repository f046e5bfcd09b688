"""The client: the background thread, with this process's proposals, session, lock requests and watches.

A member runs this code for its own requests. `coord._client.remote` runs it in a process that has no replica.
"""

from coord._platform.platforms import check_platform

# On Windows `import coord` skips this package, but `coord.aio`, `coord.contrib` and `coord.testing` import it.
check_platform()
