"""Elections: the handle, its candidate, and the leadership terms. An election is an exclusive lock."""
