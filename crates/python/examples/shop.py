"""A Django application on PostgreSQL that saves orders, and sends one e-mail for each.

In this folder, with `pip install django psycopg gunicorn gevent`:

    export ALTHING_ENGINE=postgres://shop@localhost/shop
    python shop.py                                    # Creates the tables.
    gunicorn --worker-class gevent shop:application   # Or: uwsgi --http :8000 --module shop
    althing outbox relay --from $ALTHING_ENGINE --to $ALTHING_ENGINE
    python -m althing.worker shop
    curl --data customer=ann@example.com localhost:8000/orders

Any of these processes can be killed at any time.
"""

import os
from urllib.parse import unquote, urlsplit

from django.conf import settings
from django.core.wsgi import get_wsgi_application
from django.db import connection, models, transaction
from django.http import HttpRequest, JsonResponse
from django.urls import path
from django.views.decorators.http import require_POST

from althing import outbox
from althing.tasks import Tasks, current

url = urlsplit(os.environ["ALTHING_ENGINE"])
database = {"NAME": url.path[1:], "HOST": url.hostname, "PORT": url.port}
login = {"USER": unquote(url.username or ""), "PASSWORD": unquote(url.password or "")}
settings.configure(
    ALLOWED_HOSTS=["localhost", "127.0.0.1"],
    DATABASES={"default": {"ENGINE": "django.db.backends.postgresql", **database, **login}},
    DEFAULT_AUTO_FIELD="django.db.models.BigAutoField",
    ROOT_URLCONF=__name__,
)
application = get_wsgi_application()
tasks = Tasks("receipts", attempts=10, lease=5)


class Order(models.Model):
    """What a customer has ordered."""

    customer = models.EmailField()

    class Meta:
        app_label = "shop"


class Email(models.Model):
    """Stands for an e-mail. A mail service would get the message's ID as its idempotency key."""

    order = models.ForeignKey(Order, models.PROTECT)

    class Meta:
        app_label = "shop"


@tasks.task(time_limit=30)
def send_receipt(order: int) -> None:
    """Can run twice for one order, and the inbox lets only one of the runs take effect."""
    with transaction.atomic():
        if outbox.accept(connection, current()):
            Email.objects.create(order_id=order)


@require_POST
def create_order(request: HttpRequest) -> JsonResponse:
    """Commits the order and its task together, or neither."""
    with transaction.atomic():
        order = Order.objects.create(customer=request.POST["customer"])
        send_receipt.options(transaction=connection).send(order.id)
    return JsonResponse({"order": order.id}, status=201)


urlpatterns = [path("orders", create_order)]

if __name__ == "__main__":
    with connection.schema_editor() as editor:
        for model in (Order, Email):
            if model._meta.db_table not in connection.introspection.table_names():
                editor.create_model(model)
        for statement in outbox.schema("postgresql"):
            editor.execute(statement)
