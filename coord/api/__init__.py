"""The user-facing handles, with one module per kind of handle."""
