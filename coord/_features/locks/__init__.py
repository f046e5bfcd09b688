"""Locks: the handle, its holds, and the `with` blocks and work that run under them."""
