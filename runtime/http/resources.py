"""The routes for resources."""

from __future__ import annotations

from typing import Any

from ...raft.api import resources as api
from .commands import Note
from .routes import ApiRequest, Route


async def pause_resource(call: ApiRequest) -> Any:
    """Start no more attempts at a resource.

    Submissions are still accepted. The pause survives failovers and restarts, and is safe to repeat.
    """
    return await call.ask(api.PauseResource)


async def resume_resource(call: ApiRequest) -> Any:
    """End the pause of a resource."""
    return await call.ask(api.ResumeResource)


ROUTES = (
    Route("POST", "/v1/resources/{name}/pause", pause_resource, api.Paused, body=Note),
    Route("POST", "/v1/resources/{name}/resume", resume_resource, api.Paused, body=Note),
)
