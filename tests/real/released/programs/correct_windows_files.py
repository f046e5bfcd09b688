"""Reads a key file and a TOML file that a Windows editor has saved as UTF-8, with a byte-order mark and CRLF."""

import os
import sys
from pathlib import Path

import coord

key = Path("orders.key")
key.touch(0o600)
key.write_bytes(f"# café\r\n{'17' * 32}\r\n".encode("utf-8-sig"))
print(coord.Keys.load("orders.key").public == coord.Keys("17" * 32).public)
if sys.version_info >= (3, 11):
    Path("coord.toml").write_bytes('# café\r\ndata_dir = "shared"\r\n'.encode("utf-8-sig"))
    os.environ["COORD_CONFIG"] = "coord.toml"
with coord.from_env(data_dir="shared") as here:
    here.config["greeting"] = "hello"
    print(here.config["greeting"])
    print("exiting")
