"""Implements the coordinator API on an etcd cluster. Requires urllib3."""
