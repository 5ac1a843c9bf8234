"""The shop with its node in one process. With a cluster, serve `django.core.wsgi:get_wsgi_application()` instead."""

from django.conf import settings
from django.core.wsgi import get_wsgi_application
from django.utils.module_loading import import_string

from fencepost import Node

application = get_wsgi_application()
outbox = import_string("shop.effects.outbox")  # It imports the models, so Django must be set up first.

# The command line reaches the node at 127.0.0.1:7101, and the status page is at 127.0.0.1:7201.
Node.single(settings.BASE_DIR / "data", outbox=outbox, address="127.0.0.1:7001").start()
