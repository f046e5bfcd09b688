"""Implements the coordinator API on an etcd cluster. Requires the `coord[etcd]` extra."""
