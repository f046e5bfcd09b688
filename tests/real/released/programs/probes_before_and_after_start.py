"""Requests the mounted probes before the start, and while the process leads an election."""

import coord
from coord.metrics import http

here = coord.from_env(data_dir="shared")
app = http.wsgi(here)


def probe(*paths):
    for path in paths:
        app({"REQUEST_METHOD": "GET", "PATH_INFO": path}, lambda status, headers, path=path: print(path, status))


probe("/livez", "/readyz", "/elected/alerts")
with here.election("alerts").lead():
    probe("/livez", "/elected/other")
print("exiting")
