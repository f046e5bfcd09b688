"""CASPaxos registers, and three-phase commit on the same acceptors. This package uses no sockets, threads, clocks or
files."""
