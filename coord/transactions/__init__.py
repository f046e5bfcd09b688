"""Transactions across databases and the config map: the commit, its recovery, and the adapters for each driver."""
