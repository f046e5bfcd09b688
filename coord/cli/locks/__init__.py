"""The commands for locks, elections and sessions, and the supervisor of the programs that they run."""
