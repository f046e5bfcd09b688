"""Selects a command's group, and reaches it through a member, a client, a database or a stopped member's files."""
