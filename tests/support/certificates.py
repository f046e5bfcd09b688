"""Certificates for the tests of TLS."""

import subprocess

from support.etcd_servers import program
from support.waiting import MAX_WAIT


def certificate(directory):
    """Create a self-signed certificate without a common name. Return the paths of the certificate and its key."""
    directory.mkdir(exist_ok=True)
    cert, key = directory / "cert", directory / "key"
    make = "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -addext subjectAltName=IP:127.0.0.1"
    command = [program("openssl", "openssl"), *make.split(), "-subj", f"/O={directory.name}"]
    subprocess.run([*command, "-out", cert, "-keyout", key], check=True, capture_output=True, timeout=MAX_WAIT)
    return cert, key
