"""The commands that set up a group, run its members, change its membership and show its status."""
