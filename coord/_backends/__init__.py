"""The backends, which assemble a coordinator for `coord.open`, `Node`, `connect` and the `coord` command.

A coordinator is a member, a client of members, or a client of a group that is stored in PostgreSQL or etcd.
"""
