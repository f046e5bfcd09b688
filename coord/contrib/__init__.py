"""Integrations with Celery, systemd and tooz. `import coord` does not load them, so they may import their framework."""
