"""Metrics, health checks and the dashboard.

This directory is installed as `coord.metrics`. Importing the package does not load any third-party library.
"""
