"""The databases in a two-phase commit. No driver is imported here: whoever brings a connection has imported it."""
