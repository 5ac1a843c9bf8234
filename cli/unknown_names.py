"""Refuses a resource or effect that the leader does not define.

The cluster would commit such a command and let it wait for a deployment. After a typo, its id would be spent.
"""

import time
from contextlib import suppress

from ..api.resources import GetEffectFields
from ..base.errors import FencepostError, NoEndpoint, NoLeader, NotFound
from ..base.principal import PermissionDenied
from ..client.api import Client
from .app import UsageProblem


async def require_defined(client: Client, resource: str, effect: str, timeout_s: float) -> None:
    """Wait for a leader as a submission does, so that an outage lets no name through unchecked."""
    deadline = time.monotonic() + timeout_s
    try:
        await client.identity(timeout_s=timeout_s)
        with suppress(PermissionDenied):  # The submission is denied too, and its error names the right that it needs.
            await client.ask(GetEffectFields(resource, effect), timeout_s=deadline - time.monotonic())
    except NotFound as error:
        raise undefined(error) from error
    except (NoEndpoint, NoLeader) as error:
        error.message += ", so nothing was committed; safe to retry"
        raise


def undefined(error: FencepostError) -> UsageProblem:
    step = "correct the name; or, if it will be deployed and its commands are to wait for that, pass --allow-undefined"
    return UsageProblem(f"nothing was sent, because {error.message}", next_step=step)
