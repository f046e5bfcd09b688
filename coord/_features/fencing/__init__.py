"""The resource's side of fencing: it stores the newest token for each resource and rejects older tokens.

A lock is a lease, so its holder may be paused past the end of the lease and then write. Only the resource itself can
reject that write. It must accept a token only if the token is at least the newest seen, and store the token atomically
with the write. `docs/guides/fencing.md` shows how to do this with or without a guard.

A guard decides by tokens alone, and needs no coordinator, clock or network. `sqlite3` is imported only by the functions
that use it.
"""
