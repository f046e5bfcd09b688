"""Two databases, whose pools have one connection each. A connection that is not returned blocks the next user."""

import os

from real.contrib.serving.notes import DATA

PLUGINS = os.environ.get("RULE") == "from_env"
SECRET_KEY = "test"
ALLOWED_HOSTS = ["localhost"]
ROOT_URLCONF = "real.contrib.serving.project.urls"
WSGI_APPLICATION = "real.contrib.serving.project.wsgi.application"
INSTALLED_APPS = ["django.contrib.sessions", "real.contrib.serving.project", *["coord.contrib.django"] * PLUGINS]
COORD = {"data_dir": DATA}
DATABASES = {
    alias: {
        "ENGINE": "django.db.backends.postgresql",
        "HOST": "127.0.0.1",
        "PORT": os.environ["POSTGRES_PORT"],
        "USER": "app",
        "NAME": name,
        "OPTIONS": {"pool": {"min_size": 1, "max_size": 1, "timeout": 120}},
    }
    for alias, name in {"default": "one", "other": "two"}.items()
}
