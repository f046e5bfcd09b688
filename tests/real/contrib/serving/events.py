"""Reads the events that a server's processes have recorded with `notes`."""


def events(server, kind):
    path = server.data.with_name("events")
    rows = [line.split() for line in path.read_text().splitlines()] if path.exists() else []
    return [(int(row[1]), row[2]) for row in rows if len(row) == 3 and row[0] == kind]
