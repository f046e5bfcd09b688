"""The entry point for Flask. The reloader of `flask run --debug` imports it too."""

from flask import Flask, current_app

from real.contrib.serving.application import PLUGINS, here
from real.contrib.serving.notes import note

app = Flask(__name__)

if PLUGINS:
    from coord.contrib.flask import Coord

    Coord(here).init_app(app)
else:
    here.start()


@here.schedule("context", 1)
def use_the_application():
    note("checked", current_app.name if PLUGINS else app.name)
