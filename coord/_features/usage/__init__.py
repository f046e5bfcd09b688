"""Checks of how an application uses the API. This package must not import the handles.

`arguments` rejects invalid arguments, `decorator_order` rejects misplaced decorators, and `guesses` explains calls that
do not exist. `misuse`, `election_mistakes` and `reserved_names` warn about calls that are accepted, but will not do
what their author meant.
"""
