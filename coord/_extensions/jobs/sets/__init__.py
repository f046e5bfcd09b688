"""`schedule_set`: the function is declared in code, and the timetables of its items are stored in the group."""
