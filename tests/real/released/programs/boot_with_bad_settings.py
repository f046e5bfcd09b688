"""Catches the errors of invalid settings, as `ConfigurationError` and as the built-in `ValueError`."""

import sys

import coord

try:
    coord.Options(session_ttl=-1)
except ValueError as error:
    print("options:", type(error).__name__)
for settings in ({"endpoints": "redis://127.0.0.1"}, {"data_dir": "shared", "mode": "fast"}):
    try:
        coord.from_env(**settings).start()
    except coord.ConfigurationError:
        print("rejected", settings)
print("exiting")
sys.exit(78)
