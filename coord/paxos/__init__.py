"""Registers by CASPaxos, and three-phase commit on the same acceptors. Pure: no socket, thread, clock or file."""
