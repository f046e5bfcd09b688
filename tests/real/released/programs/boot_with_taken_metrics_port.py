"""Boots while its metrics port is taken, first with `open` and then with `from_env`."""

import os
import socket

import coord

port = int(os.environ["FREE_PORTS"].split()[0])
with socket.create_server(("127.0.0.1", port)):
    try:
        with coord.open(data_dir="first", metrics=port):
            print("open: started")
    except coord.ConfigurationError:
        print("open: the port is taken")
    try:
        with coord.from_env(data_dir="second", metrics=port) as here, here.lock("report"):
            print("from_env: started")
    except coord.ConfigurationError:
        print("from_env: the port is taken")
print("exiting")
