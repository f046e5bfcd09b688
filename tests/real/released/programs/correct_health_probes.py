"""Requests the mounted HTTP probes before the start, in a healthy group and after the stop."""

import time
from wsgiref.util import setup_testing_defaults

import coord
from coord.metrics import http

PROBES = "/livez", "/readyz", "/leader"


def status_of(path):
    environ, statuses = {"PATH_INFO": path}, []
    setup_testing_defaults(environ)
    application(environ, lambda status, headers: statuses.append(status))
    return statuses[0]


here = coord.Node(registry=None, options=coord.Options(default_timeout=60))
application = http.wsgi(here)
print([status_of(path) for path in PROBES])
with here:
    for path in PROBES:
        while (status := status_of(path)) != "200 OK":
            time.sleep(0.1)
        print(path, status)
    print(hasattr(here.health(), "problems"), hasattr(here.health(), "unknown"))
    print("exiting")
print([status_of(path) for path in PROBES])
