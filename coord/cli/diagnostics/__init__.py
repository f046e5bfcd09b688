"""The commands that check, measure and monitor a group: `coord doctor`, `hash`, `wal`, `bench` and `monitoring`."""
