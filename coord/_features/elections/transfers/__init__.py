"""Moves the leadership of an election to another candidate, at the request of an operator."""
