"""What a member and a client share on their background thread."""

from coord.system.platforms import check_platform

# `coord.aio`, `coord.contrib` and `coord.testing` import the engine directly, without `coord.loading`.
check_platform()
