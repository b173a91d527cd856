"""A Django site with one client, which it already uses while it is loaded."""

import os

from django.conf import settings
from django.core.wsgi import get_wsgi_application
from django.db import connection
from django.http import HttpResponse
from django.urls import path
from sluice_client import Client

client = Client(os.environ["SLUICE_URL"])
client.produce(os.environ["TOPIC"], {"value": "start"})


def order(request):
    client.produce(os.environ["TOPIC"], {"value": "order"})
    return unrelated(request)


def unrelated(request):
    with connection.cursor() as cursor:
        cursor.execute("select 1")
    return HttpResponse()


urlpatterns = [path("order", order), path("unrelated", unrelated)]
settings.configure(
    ROOT_URLCONF=__name__,
    ALLOWED_HOSTS=["127.0.0.1"],
    DEBUG_PROPAGATE_EXCEPTIONS=True,
    DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}},
)
application = get_wsgi_application()
