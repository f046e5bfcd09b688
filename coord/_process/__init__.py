"""The application's process: its server and framework, who serves, signals and the exit."""

from coord._platform import forks
from coord._process import uwsgi

forks.embedder = uwsgi
