"""A node's ASGI application: the API, the probes and the status page."""

from functools import lru_cache, partial
from typing import Any

from prometheus_client.core import CounterMetricFamily
from prometheus_client.exposition import generate_latest
from starlette.routing import compile_path
from starlette.types import Message, Receive, Scope, Send

from ...base.errors import Busy, FencepostError, NotFound
from ...transport.address import Resolver
from ...transport.http.messages import CONNECTION, HttpAnswer, json_answer
from ...transport.http.port import CONNECTIONS_MAX, HttpPort
from ...transport.http.probes import Probes
from ..config.configured_node import ConfiguredNode
from ..config.doors import door_of
from . import cluster, commands, losses, openapi, page, resources, scopes, selection
from .backend import REQUESTS_MAX, Backend
from .callers import Callers
from .followers import FOLLOWERS_MAX
from .log import cursors, deliveries, records
from .log.following import keeping_event_source
from .metrics import scrape
from .pacing import Pacer
from .prepared import PreparedAppend, PreparedSubmission
from .routes import BODY_BYTES_MAX, ApiRequest, Json, Refusal, Route, decode_query, error_answer, path_prefix, read_body
from .view import ProbeView

ROUTES = tuple(
    route
    for part in (commands, selection, resources, cluster, losses, scopes, records, cursors, deliveries)
    for route in part.ROUTES
)
_ROUTES_BY_PATH = {
    path: (
        compile_path(path.replace("}", ":path}"))[0],
        {each.method: each for each in ROUTES if each.path == path},
    )
    for path in (route.path for route in ROUTES)
}
"""The routes by path. Path parameters match slashes too, because ids and names may contain slashes."""


class NodeApp:
    """Runs on the node's loop. With ``trust_all``, callers without a credential have every right."""

    def __init__(self, node: ConfiguredNode, *, trust_all: bool = False) -> None:
        self._node = node
        self._backend = Backend(node)
        self._callers = Callers(self._backend, trust_all=trust_all)
        self._probes = Probes(ProbeView(node))
        self._scraping = Pacer(0.05)
        self._scraped = HttpAnswer(503)
        self.close = self._backend.close

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        path = scope["path"].removeprefix(scope.get("root_path", ""))
        is_api, headers = path.startswith("/v1/"), dict(scope["headers"])
        self._backend.requests += is_api
        try:
            try:
                result = await (
                    self._api(path, scope, headers, receive) if is_api else self._other(path, scope, headers)
                )
            except FencepostError as error:
                result = error_answer(error)
            except Refusal as refusal:
                result = refusal.answer
            if callable(result):
                send = keeping_event_source(headers, send)
                await result(scope, receive, partial(self._send_with_state, send))
                return
            status, lines, body = (result if type(result) is Json else Json(result)).encoded()
            lines += self._backend.responding(status)
            await send({"type": "http.response.start", "status": status, "headers": lines})
            await send({"type": "http.response.body", "body": body})
        finally:
            self._backend.requests -= is_api

    async def _api(self, path: str, scope: Scope, headers: dict[bytes, bytes], receive: Receive) -> Any:
        session = self._callers.session(scope, headers)
        self._node.require_running()
        if self._backend.full:
            raise Busy(f"this node is answering {REQUESTS_MAX} HTTP requests", next_step="send fewer, or use /v1/batch")
        if CONNECTION in scope:
            scope[CONNECTION].trust()
        route, named = _route(scope, path)
        query = decode_query(scope["query_string"], route.query)
        data = await read_body(self._backend, route, headers, receive) if route.method == "POST" else b""
        call = ApiRequest(self._backend, session, route, scope, headers, named, query, data)
        # Only a request with a body has had its Content-Type checked.
        if data and CONNECTION in scope and b"content-encoding" not in headers:
            if route is commands.SUBMIT:
                scope[CONNECTION].prepare(PreparedSubmission(call, scope[CONNECTION]))
            elif route is records.APPEND:
                scope[CONNECTION].prepare(PreparedAppend(call, scope[CONNECTION]))
        return await route.handler(call)

    async def _other(self, path: str, scope: Scope, headers: dict[bytes, bytes]) -> HttpAnswer:
        if scope["method"] not in ("GET", "HEAD"):
            raise _wrong_method(scope["method"], {"GET"})
        prefix = path_prefix(scope, headers)
        if not path:  # Redirect to add the trailing slash, which the status page's relative URLs need.
            return HttpAnswer(307, headers=(("Location", f"{prefix}/"),))
        if path == "/openapi.json" or path in page.assets():
            self._callers.admit_to_files(scope, headers)
            if path == "/openapi.json":
                return _document(prefix)
            body, content_type = page.assets()[path]
            # A proxy may serve the page at /prefix without a slash, which would break relative URLs.
            if path == "/" and prefix:
                body = body.replace(b'="page/', f'="{prefix}/page/'.encode())
            return HttpAnswer(200, body, content_type, tuple(page.HEADERS.items()))
        # The app is mounted in a host application, which may be public, so authenticate the caller.
        if CONNECTION not in scope:
            self._callers.session(scope, headers)
        # A stopped node refuses, since its last metrics would look healthy. Only /readyz answers, to show the cause.
        if path != "/readyz":
            self._node.require_running()
        if path == "/metrics":
            return await self._scraping.run(partial(self._scrape, self._scraped))
        return self._probes.answer(path)

    def _scrape(self, outdated: HttpAnswer) -> HttpAnswer:
        """Collect the metrics, unless another request has already done so while this request was waiting."""
        if self._scraped is outdated:
            text, content_type = scrape(self._node)
            self._scraped = HttpAnswer(200, text + generate_latest(self), content_type)
        return self._scraped

    def collect(self) -> list[CounterMetricFamily]:
        responses = CounterMetricFamily(
            "fencepost_http_responses", "Responses to well-formed requests.", labels=["status"]
        )
        for status, count in self._backend.responses.items():
            responses.add_metric([str(status)], count)
        return [responses]

    async def _send_with_state(self, send: Send, message: Message) -> None:
        if "status" in message:
            message["headers"] = list(dict([*self._backend.responding(message["status"]), *message["headers"]]).items())
        await send(message)


def _route(scope: Scope, path: str) -> tuple[Route, dict[str, str]]:
    """Find the route and its path parameters.

    Starlette's router is not used, because it cannot tell the path ``x/cancel`` from the escaped id ``x%2Fcancel``.
    """
    method = "GET" if scope["method"] == "HEAD" else scope["method"]
    for template, (pattern, routes) in _ROUTES_BY_PATH.items():
        if found := pattern.fullmatch(path):
            named = found.groupdict()
            if named and "}/" in template and b"%2f" in (scope.get("raw_path") or b"").rpartition(b"/")[2].lower():
                continue
            if method not in routes:
                raise _wrong_method(scope["method"], set(routes))
            return routes[method], named
    raise NotFound("no such route", next_step="see /openapi.json")


def _wrong_method(method: str, allowed: set[str]) -> Refusal:
    refusal = Refusal(405, "USAGE", f"{method} is not allowed")
    methods = ", ".join(sorted(allowed)).replace("GET", "GET, HEAD")
    refusal.answer = refusal.answer._replace(headers=(("Allow", methods),))
    return refusal


@lru_cache(maxsize=4)
def _document(prefix: str) -> HttpAnswer:
    return json_answer({**openapi.document(ROUTES), "servers": [{"url": prefix or "/"}]})


class NodePort(HttpPort):
    """The HTTP port that the setting ``node.http`` configures."""

    def __init__(self, node: ConfiguredNode, resolver: Resolver | None = None) -> None:
        self._app = NodeApp(node)
        listen = node.configuration.node.http
        door = door_of(node.configuration, "http")
        super().__init__(
            listen,
            self._app,
            body_bytes_max=BODY_BYTES_MAX,
            connections_max=CONNECTIONS_MAX + (FOLLOWERS_MAX if node.records else 0),
            public=True,
            resolver=resolver,
            tls=node.tls,
            door=door,
        )

    async def close(self) -> None:
        await super().close()
        await self._app.close()
