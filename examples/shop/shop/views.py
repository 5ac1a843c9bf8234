from datetime import timedelta

from django import forms
from django.db import connection, transaction
from django.http import JsonResponse
from django.shortcuts import get_object_or_404, redirect, render
from django.urls import path
from django.views.decorators.http import require_POST

from fencepost import enqueue_cancel

from .effects import Charge, charge
from .models import Order


class OrderForm(forms.Form):
    email = forms.EmailField(max_length=254, initial="alice@example.org")
    cents = forms.IntegerField(min_value=1, max_value=1_000_000, initial=250)
    card = forms.ChoiceField(choices=[(card, card) for card in ("good", "declined", "error-before", "error-after")])
    pay_tomorrow = forms.BooleanField(required=False)


@transaction.atomic
def place_order(email, cents, card, pay_tomorrow):
    order = Order.objects.create(email=email, cents=cents)
    due = timedelta(days=1) if pay_tomorrow else None
    charge.enqueue(connection, Charge(order.pk, cents, card), id=f"charge-{order.pk}", not_before=due)


@require_POST
@transaction.atomic
def cancel_order(request, number):
    enqueue_cancel(connection, f"charge-{get_object_or_404(Order, pk=number).pk}")
    return redirect("/")


def index(request):
    form = OrderForm(request.POST if request.method == "POST" else None)
    if form.is_valid():
        place_order(**form.cleaned_data)
        return redirect("/")
    orders = Order.objects.order_by("-pk").prefetch_related("receipts")[:50]
    return render(request, "index.html", {"form": form, "orders": orders}, status=400 if form.errors else 200)


def show_order(request, number):
    order = get_object_or_404(Order, pk=number)
    return JsonResponse({"state": order.state, "receipts": [receipt.text for receipt in order.receipts.all()]})


urlpatterns = [
    path("", index),
    path("orders/<int:number>", show_order),
    path("orders/<int:number>/cancel", cancel_order),
]
