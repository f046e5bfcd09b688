"""A name server that is down, so that no test sends a query to the machine's own."""

import socket


def without_dns(monkeypatch):
    """Make each lookup of a name under `.test` fail."""
    resolve = socket.getaddrinfo

    def getaddrinfo(host, *arguments, **options):
        if str(host).endswith(".test"):
            raise socket.gaierror(socket.EAI_AGAIN, "Temporary failure in name resolution")
        return resolve(host, *arguments, **options)

    monkeypatch.setattr(socket, "getaddrinfo", getaddrinfo)
