"""CURVE keys, and the permissions of each key."""
