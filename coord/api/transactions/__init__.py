"""Two-phase commit: a transaction of databases and the config map, and its recovery."""
