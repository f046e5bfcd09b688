"""The implementation of a group member, which runs one event loop iteration at a time."""
