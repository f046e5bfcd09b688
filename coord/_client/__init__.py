"""The client: the background thread, with this process's proposals, session, lock requests and watches.

A member runs this code for its own requests. `coord._client.remote` runs it in a process that has no replica.
"""
