"""Transactions across databases and the config map: the commit protocols, recovery, and the database adapters."""
