"""Metrics, health checks and the status page. Installed as `coord.metrics`. Importing it loads no other library."""
