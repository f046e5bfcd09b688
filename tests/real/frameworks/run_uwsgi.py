"""``python -m frameworks.run_uwsgi OPTION ...``: as the command that its package installs."""

import sys

import pyuwsgi

pyuwsgi.run(sys.argv[1:])
