"""The commands that back up a group, or create a new group from its state: `coord snapshot`, `recover` and `move`."""
