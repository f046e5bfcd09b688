"""Deletes the private names of asgiref and Django that coord uses, and checks that the plugin still works."""

from asgiref.sync import SyncToAsync
from django import conf, db

from coord.contrib.django._connections import closing_connections, forget_pools

conf.settings.configure(
    DATABASES={
        "default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "db"},
        "pooled": {"ENGINE": "django.db.backends.postgresql", "NAME": "unused", "OPTIONS": {"pool": True}},
    }
)
for name in ("thread_sensitive_context", "context_to_thread_executor"):
    value = getattr(SyncToAsync, name)
    delattr(SyncToAsync, name)
    with closing_connections(None):
        db.connection.ensure_connection()
    assert db.connection.connection is None
    setattr(SyncToAsync, name, value)

pooled = db.connections["pooled"]
inherited = pooled.pool  # which is not opened
forget_pools()
assert pooled.pool not in (inherited, None)
del type(pooled)._connection_pools
forget_pools()
assert pooled.pool is db.connections.create_connection("pooled").pool is None
