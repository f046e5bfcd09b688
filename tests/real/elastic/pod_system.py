"""Replaces DNS, the host name and the wall clock in a process of a loopback pod.

It imports only the standard library, because coord's helper process runs it before it has a module search path.
"""

import json
import os
import socket
import time
from pathlib import Path
from typing import Any

#: The environment variable with the pod's settings, as JSON.
SETTINGS = "POD_SETTINGS"
SERVICE = "orders.test"
#: A JSON object that maps each address to the times at which DNS starts and stops listing it.
RECORDS = "dns.json"
#: While this file exists, every lookup fails. With the prefix `NAME.`, it affects only that pod.
DNS_DOWN = "dns.down"


def install() -> None:
    """Call this before importing coord, which keeps references to `time.time`."""
    settings = json.loads(os.environ[SETTINGS])
    directory = Path(settings["directory"])
    real_getaddrinfo = socket.getaddrinfo

    def getaddrinfo(host: Any, port: Any, family: int = 0, type: int = 0, proto: int = 0, flags: int = 0) -> list[Any]:
        # No lookup reaches a real name server.
        flags |= socket.AI_NUMERICHOST
        hosts = listed() if host == SERVICE else [host]
        return [row for each in hosts for row in real_getaddrinfo(each, port, family, type, proto, flags)]

    def listed() -> list[str]:
        now = time.clock_gettime(time.CLOCK_BOOTTIME)
        with open(directory / f"{settings['name']}.lookups", "a") as lookups:
            lookups.write(f"{now}\n")
        if (directory / DNS_DOWN).exists() or (directory / f"{settings['name']}.{DNS_DOWN}").exists():
            raise socket.gaierror(socket.EAI_AGAIN, "Temporary failure in name resolution")
        records = json.loads((directory / RECORDS).read_text())
        addresses = [ip for ip, (start, end) in records.items() if start <= now - settings["stale"] < end]
        if not addresses:
            raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")
        return addresses

    socket.getaddrinfo = getaddrinfo
    socket.gethostname = lambda: settings["name"]
    if offset := settings["clock_offset"]:
        # libfaketime cannot be used, because `time.sleep` fails under it with EINVAL.
        real_time = time.time
        time.time = lambda: real_time() + offset
