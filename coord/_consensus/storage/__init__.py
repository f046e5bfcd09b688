"""Durable state of one member: the write-ahead log, snapshots and the data directory, plus in-memory substitutes.

`base` defines the storage interface, and `disk` and `volatile` implement it.
"""
