"""The application's process: its server and framework, who serves, a coordinator's lifecycle, signals and the exit."""

from coord._platform import forks
from coord._process import uwsgi

forks.embedder = uwsgi
