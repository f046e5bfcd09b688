"""Integrations with Django, Flask, ASGI and WSGI applications, Celery, systemd and tooz, and the admin page.

`import coord` does not load them, so they may import their framework.
"""
