"""Carries frames between members: the interface (`base`), ZeroMQ (`zeromq`), and a simulated network (`memory`).

Transports treat frames as opaque bytes, and know nothing about Raft.
"""
