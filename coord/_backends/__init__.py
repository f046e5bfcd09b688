"""The backends, which assemble a member or a client for `coord.open`, `Node`, `connect` and the `coord` command."""
