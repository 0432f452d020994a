"""cacheops caches the queries of a process on one node, and a process on another invalidates them. Arguments: the ports."""

import multiprocessing
import sys
import tempfile
from concurrent.futures import ProcessPoolExecutor

import django
from django.conf import settings
from django.db import connection, models
from django.test.utils import CaptureQueriesContext


def configure(folder, port):
    global Product
    settings.configure(
        INSTALLED_APPS=["cacheops", "__main__"],
        DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": f"{folder}/shop.db"}},
        CACHEOPS_REDIS=f"redis://127.0.0.1:{port}",
        CACHEOPS={"__main__.*": {"ops": "all", "timeout": 600}},
    )
    django.setup()

    class Product(models.Model):
        shelf = models.IntegerField()
        price = models.IntegerField()

        class Meta:
            app_label = "__main__"


def create():
    with connection.schema_editor() as editor:
        editor.create_model(Product)
    for shelf in range(20):
        Product.objects.create(shelf=shelf, price=1)


def reprice(shelf, price):
    product = Product.objects.nocache().get(shelf=shelf)
    product.price = price
    product.save()


def invalidate():
    from cacheops import invalidate_model

    invalidate_model(Product)


def prices():
    """Returns the price on each shelf, and how many queries reached the database."""
    with CaptureQueriesContext(connection) as queries:
        return [Product.objects.filter(shelf=shelf)[0].price for shelf in range(20)], len(queries)


with tempfile.TemporaryDirectory() as folder:
    with ProcessPoolExecutor(1, multiprocessing.get_context("fork"), configure, (folder, sys.argv[2])) as writer:
        writer.submit(create).result()
        configure(folder, sys.argv[1])
        assert (seen := [prices(), prices()]) == [([1] * 20, 20), ([1] * 20, 0)], f"queries were not cached: {seen}"
        writer.submit(reprice, 0, 7).result()
        assert (seen := prices()) == ([7] + [1] * 19, 1), f"a change must invalidate exactly one query: {seen}"
        writer.submit(invalidate).result()
        assert (seen := prices())[1] == 20, f"queries survived invalidate_model: {seen}"
