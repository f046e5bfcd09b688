"""Ends `lead` blocks with its own error that has `exit_code = 0`, and with `sys.exit`. Only the error is recorded."""

import sys

import coord


class Exit(RuntimeError):
    exit_code = 0


with coord.from_env(data_dir="shared") as here:
    try:
        with here.election("import").lead():
            raise Exit("the import failed")
    except Exit as error:
        print("caught:", error)
    try:
        with here.election("export").lead():
            sys.exit(0)
    except SystemExit as request:
        print("exit code:", request.code)
    print("recorded:", here.config.keys("coord/failures/", linearizable=True))
    print("exiting")
