"""The handler that sends a receipt. The directory `sent` simulates a mail service with idempotency keys."""

import os
from pathlib import Path
from typing import Any

from fencepost import EffectContext, Permanent, Retryable

SENT = Path("sent")


def send(context: EffectContext, receipt: dict[str, Any]) -> dict[str, Any]:
    if "@" not in receipt["to"]:
        raise Permanent(f"{receipt['to']!r} is not an address")
    if receipt["to"].startswith("slow@") and context.attempt == 1:
        raise Retryable("the mail service is busy")
    SENT.mkdir(exist_ok=True)
    # The operation id is the same for every attempt on every node. If the file exists,
    # an earlier attempt succeeded and only its response was lost.
    message = SENT / f"{context.operation_id}.txt"
    draft = SENT / f".{context.operation_id}.{context.attempt}"
    draft.write_text(f"To: {receipt['to']}\nYou paid {receipt['cents'] / 100:.2f}\n")
    try:
        os.link(draft, message)  # Atomic, and fails if the file exists.
    except FileExistsError:
        context.log.info("sent before", operation=context.operation_id)
    draft.unlink()
    return {"message": message.name, "attempt": context.attempt}
