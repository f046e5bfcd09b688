"""Django's connection in a transaction with the config map. Needs `pip install django`."""

from __future__ import annotations

import tempfile

import django
from django.conf import settings
from django.db import connection, models, transaction

import coord

with tempfile.TemporaryDirectory() as folder, coord.open(data_dir=f"{folder}/coord") as here:
    settings.configure(DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": f"{folder}/orders.db"}})
    django.setup()

    class Order(models.Model):
        class Meta:
            app_label = "shop"

    with connection.schema_editor() as editor:
        editor.create_model(Order)

    here.transactions.register("orders", connect=lambda: connection)  # Django has one for each thread
    with here.transaction() as tx:
        tx.enlist(connection, name="orders")
        tx.put("orders/last", Order.objects.create().pk)
        transaction.on_commit(lambda: print("orders:", Order.objects.count(), "last:", here.config["orders/last"]))
    connection.close()
