"""Use a Django database connection in a transaction with the config map. Requires `pip install django`.

Enlist the connection outside `atomic()`. With ATOMIC_REQUESTS, decorate the view with `non_atomic_requests`.
"""

import django
from django.conf import settings
from django.db import connection, models, transaction

import coord

with coord.from_env(data_dir="shared") as here:
    database = {"ENGINE": "django.db.backends.sqlite3", "NAME": "example.db"}
    settings.configure(DATABASES={"default": database})
    django.setup()

    class Order(models.Model):
        class Meta:
            app_label = "shop"

    if "shop_order" not in connection.introspection.table_names():
        with connection.schema_editor() as editor:
            editor.create_model(Order)

    here.transactions.register("orders", connect=lambda: connection)  # Django has one for each thread
    with here.transaction() as tx:
        tx.enlist(connection, name="orders")
        tx.put("orders/last", Order.objects.create().pk)
        # Runs when both the row and the key are committed.
        transaction.on_commit(lambda: print("orders:", Order.objects.count(), "last:", here.config["orders/last"]))
    connection.close()
