"""The models of the application ``shop``. They know nothing of fencepost."""

import uuid

from django.conf import settings
from django.contrib.contenttypes.fields import GenericForeignKey, GenericRelation
from django.contrib.contenttypes.models import ContentType
from django.db import models
from django.db.models.functions import Now
from django.db.models.signals import post_save
from django.dispatch import receiver


class Event(models.Model):
    content_type = models.ForeignKey(ContentType, models.CASCADE)
    object_id = models.PositiveBigIntegerField()
    subject = GenericForeignKey()
    at = models.DateTimeField(db_default=Now())


class Customer(models.Model):
    id = models.UUIDField(primary_key=True, default=uuid.uuid4)
    user = models.OneToOneField(settings.AUTH_USER_MODEL, models.CASCADE)
    profile = models.JSONField(default=dict)
    latest = models.ForeignKey("Order", models.SET_NULL, null=True, related_name="+")


class Order(models.Model):
    customer = models.ForeignKey(Customer, models.CASCADE)
    reference = models.UUIDField(default=uuid.uuid4, unique=True)
    total = models.DecimalField(max_digits=8, decimal_places=2, default=0)
    changed = models.DateTimeField(auto_now=True)
    events = GenericRelation(Event)
    code = models.CharField(max_length=8, db_default="")


class Line(models.Model):
    order = models.ForeignKey(Order, models.CASCADE)
    amount = models.PositiveIntegerField()


class Invoice(models.Model):
    order = models.ForeignKey(Order, models.PROTECT)


@receiver(post_save, sender=Order)
def note_order(instance, created, **_):
    if created:
        Event.objects.create(subject=instance)


class Coupon(models.Model):
    order = models.ForeignKey(Order, models.CASCADE, null=True)
