"""A web worker that campaigns in an election, takes locks on request, and serves the application's own `/metrics`.

Its argument is its port, which it opens once it has started. It stops cleanly when its standard input is closed.
"""

import logging
import os
import sys
import threading
from contextlib import suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

from prometheus_client import REGISTRY, CollectorRegistry, generate_latest
from prometheus_client.multiprocess import MultiProcessCollector

import coord
from support.waiting import MAX_WAIT

logging.basicConfig(level=logging.WARNING)
here = coord.from_env(data_dir="shared")
here.on_leader(lambda leadership: leadership.stopping.wait())
released = threading.Event()
threads = []


def metrics():
    if "PROMETHEUS_MULTIPROC_DIR" not in os.environ:
        return generate_latest(REGISTRY)
    registry = CollectorRegistry()
    MultiProcessCollector(registry)
    return generate_latest(registry)


def hang():
    with here.lock("hung"):
        released.wait()


class Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        body = b""
        match self.path.split("/")[1:]:
            case ["metrics"]:
                body = metrics()
            case ["acquire", name]:
                with here.lock(name):
                    pass
            case ["hang"]:
                threads.append(threading.Thread(target=hang, daemon=True))
                threads[-1].start()
            case ["release"]:
                released.set()
            case ["join"]:
                for thread in threads:
                    thread.join()
        # Prometheus disconnects if a scrape takes longer than a second.
        with suppress(ConnectionError):
            self.send_response(200)
            self.send_header("Content-Type", "text/plain; version=0.0.4")
            self.end_headers()
            self.wfile.write(body)

    def log_message(self, *arguments):
        pass


here.start(timeout=MAX_WAIT)
server = ThreadingHTTPServer(("127.0.0.1", int(sys.argv[1])), Handler)
threading.Thread(target=server.serve_forever, daemon=True).start()
sys.stdin.read()
here.stop(timeout=MAX_WAIT)
