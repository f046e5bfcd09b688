"""A Django project that deletes expired sessions on a schedule, once across all of gunicorn's workers.

pip install django gunicorn
gunicorn wsgi --workers 4    # with or without --preload
curl http://127.0.0.1:8000/
python manage.py coord job ls
python manage.py createsuperuser    # then open http://127.0.0.1:8000/coord/
python manage.py test
"""

import os

from django.core.management import execute_from_command_line

if __name__ == "__main__":
    os.environ.setdefault("DJANGO_SETTINGS_MODULE", "settings")
    execute_from_command_line()
