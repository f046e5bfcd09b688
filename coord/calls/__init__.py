"""Sends requests, waits for replies and reads the group's state on behalf of the `coord.api` handles.

This code runs mostly on the application's threads. It must not import `coord.api`.
"""
