"""A Django project on PostgreSQL, and its only app."""
