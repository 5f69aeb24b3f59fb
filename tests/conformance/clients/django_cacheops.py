"""django-cacheops: a write after the switch invalidates the queries that were cached before it.

Usage: django_cacheops.py before|after PORT. The database is a file in the working directory.
Scripts build the names of the invalidation sets, with `tostring` of each JSON value.
"""

import sys

import django
from django.conf import settings
from django.db import connection, models
from django.test.utils import CaptureQueriesContext

phase, port = sys.argv[1], int(sys.argv[2])
settings.configure(
    INSTALLED_APPS=["cacheops"],
    DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "shop.sqlite"}},
    CACHEOPS_REDIS={"host": "127.0.0.1", "port": port},
    CACHEOPS={"shop.*": {"ops": "all", "timeout": 3600}},
)
django.setup()


class Item(models.Model):
    name = models.CharField(max_length=20)
    owner = models.IntegerField(null=True)
    code = models.BigIntegerField()
    price = models.FloatField()
    is_sold = models.BooleanField()

    class Meta:
        app_label = "shop"


ROW = {"name": "茶", "owner": None, "code": 123_456_789_012_345_678, "price": 0.1 + 0.2, "is_sold": False}
FILTERS = [{}, ROW] + [{field: value} for field, value in ROW.items()]


def expect(rows, queries):
    """Each filter finds this many rows, with this many queries to the database."""
    for condition in FILTERS:
        with CaptureQueriesContext(connection) as captured:
            found = len(Item.objects.filter(**condition).values())
        assert (found, len(captured)) == (rows, queries), (condition, found, len(captured))


def before():
    with connection.schema_editor() as editor:
        editor.create_model(Item)
    Item.objects.create(**ROW)
    expect(rows=1, queries=1)


def after():
    expect(rows=1, queries=0)

    for rows in [2, 3]:
        Item.objects.create(**ROW)
        expect(rows, queries=1)
        expect(rows, queries=0)


{"before": before, "after": after}[phase]()
