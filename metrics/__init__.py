"""Metrics, health checks and the status page.

This directory is installed as `coord.metrics`. Importing the package does not load any third-party library.
"""
