"""The programs of docs/guides/frameworks.md, and the commands and settings with which they start."""

from textwrap import indent

from real.repository.guide_programs import snippet
from support.pages import blocks, inline, read

(
    FASTAPI,
    PLAIN_ENDPOINT,
    WSGI,
    DJANGO_JOBS,
    DJANGO_VIEWS,
    DJANGO_MIDDLEWARE,
    FLASK,
    TASKS,
    SCRIPT,
) = blocks(read("frameworks"))
FASTAPI_DASHBOARD, FLASK_DASHBOARD, DJANGO_DASHBOARD = blocks(read("operating-jobs"))[:3]
*_, UVICORN, GUNICORN = blocks(read("frameworks"), "sh")
*_, WORKER = blocks(read("deployment"), "sh")
(LOCAL_COMMANDS,) = blocks(read("settings").replace("/var/lib/shop/coord", "shared"), "sh")
FACTORY_WORKER = inline("deployment", "coord worker shop:")

# These programs have the migration locks of integrations.md, in the places that the page names.
MIGRATING_FASTAPI = snippet("frameworks", "# main.py", {"app = FastAPI()": snippet("integrations", "def migrate")})
MIGRATING_WSGI = WSGI + snippet("integrations", 'call_command("migrate")')
_FLASK_MIGRATION = indent(snippet("integrations", 'app.logger.info("migrating'), "    ")
MIGRATING_FACTORY = snippet("integrations", "# shop.py", {"    return app": f"{_FLASK_MIGRATION}    return app"})

SETTINGS = """
import os
BASE_DIR = os.getcwd()
INSTALLED_APPS = ["django.contrib.sessions", "coord.contrib.django", "shop"]
DATABASES = {"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "db"}}
"""
