"""The project's commands. Without the plugin, every command starts the coordinator, as from an app's `ready`."""

import django
from django.conf import settings
from django.core.management import execute_from_command_line

if __name__ == "__main__":
    if not settings.PLUGINS:
        django.setup()
        from real.contrib.serving.project.jobs import here

        here.start()
    execute_from_command_line()
