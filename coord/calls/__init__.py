"""The request path below the handles of `coord.api`: sending a request, waiting for its reply, and reading the state.

This code runs mostly on the application's threads. It must not import `coord.api`.
"""
