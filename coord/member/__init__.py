"""One member of a group, driven one loop iteration at a time."""
