"""``python -m real.contrib.run_uwsgi OPTION ...`` is equivalent to the `uwsgi` command."""

import sys

import pyuwsgi

pyuwsgi.run(sys.argv[1:])
