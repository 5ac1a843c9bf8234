"""The routes for resources."""

from ...api import resources as api
from .commands import Note
from .routes import Route

ROUTES = (
    Route.of("POST", "/v1/resources/{name}/pause", api.PauseResource, body=Note),
    Route.of("POST", "/v1/resources/{name}/resume", api.ResumeResource, body=Note),
)
