"""The state of each coordinator in this process: whether it runs, and whether it serves."""
