from django.db import models


class Order(models.Model):
    email = models.EmailField()
    cents = models.PositiveIntegerField()
    # The state in which the charge ended. "succeeded" means that the order is paid.
    state = models.CharField(max_length=20, default="pending")
    # The provider's id of the charge.
    payment = models.CharField(max_length=50, null=True)


class Receipt(models.Model):
    order = models.ForeignKey(Order, models.PROTECT, related_name="receipts")
    text = models.TextField()
