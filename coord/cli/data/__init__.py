"""The commands for the group's data: the config map, registers and two-phase commits."""
