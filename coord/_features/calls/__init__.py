"""Sends requests, waits for replies and reads the group's state on behalf of the handles.

This code runs mostly on the application's threads. It must not import the handles.
"""
