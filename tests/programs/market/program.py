"""The project as a program for the harness. A writer signs up, orders, and cancels every fourth order."""

import os
from decimal import Decimal

import django
from django.apps import apps
from django.core.management import call_command
from django.db import transaction
from django.db.models import F
from django.utils import timezone

from fencepost import SqliteMachine, add_django_functions, django_migration, with_django

os.environ["DJANGO_SETTINGS_MODULE"] = "market.settings"
PRICE = Decimal("1.25")


def setup(plain_file=None):
    os.environ.update({"PLAIN_FILE": str(plain_file)} if plain_file else {})
    django.setup()


def create(path):
    setup(path)
    call_command("migrate", verbosity=0)
    apps.get_model("auth.Group").objects.create(name="buyers")
    for step in range(3):
        take_step("old", step)


@transaction.atomic
def take_step(writer, step):
    from django.contrib.auth.models import Group, User
    from shop.models import Customer, Line, Order

    if step == 0:
        user = User.objects.create_user(writer, password=f"{writer}'s secret")
        user.groups.add(Group.objects.get(name="buyers"))
        return str(Customer.objects.create(user=user, profile={"name": writer}).id)
    customer = Customer.objects.get(profile__name=writer)
    customer.profile["steps"] = customer.profile.get("steps", 0) + 1
    if step % 4 == 0:
        customer.save()
        answer = str(customer.latest.reference)
        customer.latest.delete()
        return answer
    customer.latest = order = Order.objects.create(customer=customer)
    customer.save()
    Line.objects.bulk_create(Line(order=order, amount=amount) for amount in (1, 2, step))
    # Each node computes this condition with one of Django's functions.
    today = timezone.localdate(order.changed)
    assert Order.objects.filter(pk=order.pk, changed__date=today).update(total=F("total") + PRICE) == 1
    if hasattr(Order, "code"):
        Order.objects.filter(pk=order.pk).update(code="new")
    return str(order.reference)


def apply(connection, context, proposal: tuple[str, int]) -> str:
    return take_step(*proposal)


def machine(path, release, **options):
    setup()
    migrations = [django_migration("shop.0002_codes")] if release else []
    return SqliteMachine(
        path, apply=with_django(apply), migrations=migrations, on_connect=add_django_functions, **options
    )


def check(path, answers):
    setup(path)
    from django.contrib.auth import authenticate
    from django.contrib.auth.models import Permission, User
    from django.db import connection
    from shop.models import Event, Line, Order

    assert connection.settings_dict["ENGINE"] == "django.db.backends.sqlite3"
    call_command("migrate", check_unapplied=True)
    call_command("makemigrations", check_changes=True, dry_run=True)
    connection.check_constraints()
    assert Permission.objects.filter(codename="add_coupon").count() == 1
    for writer, (key, *references) in answers.items():
        user = authenticate(username=writer, password=f"{writer}'s secret")
        assert (str(user.customer.id), user.groups.get().name) == (key, "buyers")
        assert user.customer.profile == {"name": writer, "steps": len(references)}
        kept = [(step, each) for step, each in enumerate(references, 1) if references.count(each) == 1]
        orders = user.customer.order_set.order_by("id").prefetch_related("line_set", "events")
        for order, (step, reference) in zip(orders, kept, strict=True):
            assert (str(order.reference), order.total, len(order.events.all())) == (reference, PRICE, 1)
            assert sorted(line.amount for line in order.line_set.all()) == sorted((1, 2, step))
    # The orders are from before the migration, from before the new models, and from after those.
    assert {len(code) for code in Order.objects.values_list("code", flat=True)} == {8, 0, 3}
    assert (Line.objects.count(), Event.objects.count()) == (3 * Order.objects.count(), Order.objects.count())

    take_step("old", 3)
    call_command("migrate", "shop", "0001", verbosity=0)
    call_command("migrate", verbosity=0)
    User.objects.all().delete()
    assert not Line.objects.exists()
