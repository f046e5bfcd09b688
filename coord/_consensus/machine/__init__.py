"""The replicated state machine, which applies committed commands. The entry point is `Machine.apply`.

This package must be pure and deterministic. It must not use clocks, random sources, threads, sockets, logging or files,
or depend on the hash seed or on set order. The same commands must produce the same state and the same bytes on every
member (pitfall 52). Time is passed as an argument, from the timestamps that the leader adds to log entries.
"""
