"""The Stripe client, and what its exceptions say about a command."""

import os
from collections.abc import Iterator

import stripe
from stripe.params import PaymentIntentCreateParams

from fencepost import Permanent, Retryable

stripe.enable_telemetry = False
client = stripe.StripeClient(
    os.environ.get("STRIPE_KEY", "sk_test_mock"),
    base_addresses={"api": os.environ.get("STRIPE_URL", "http://127.0.0.1:7402")},
    max_network_retries=0,
    http_client=stripe.RequestsClient(timeout=20),
)


def outcomes(context: object) -> Iterator[None]:
    """Any other exception leaves the outcome unknown, and the command is retried with the same key."""
    try:
        yield
    except stripe.CardError as error:
        raise Permanent(str(error), final=True) from error
    except (stripe.InvalidRequestError, stripe.IdempotencyError) as error:
        raise Permanent(str(error)) from error
    except (stripe.RateLimitError, stripe.AuthenticationError, stripe.PermissionError) as error:
        raise Retryable(str(error)) from error


def pay(order: str, card: str, cents: int, *, key: str) -> str:
    """Charge a saved card, and return the charge's id."""
    intent = PaymentIntentCreateParams(amount=cents, currency="eur", payment_method=card, metadata={"order": order})
    intent["confirm"] = intent["off_session"] = True
    return str(client.v1.payment_intents.create(intent, {"idempotency_key": key}).latest_charge)
