"""An HTTP API as a ``keyed`` resource. The Idempotency-Key is the operation id.

The API checks no token, so a deposed leader's request is harmless only while the API remembers the key. Nothing that
may have been applied is resent after the horizon. A ``naked`` resource sends no key, and never resends such a request.
"""

import contextlib
import time
from collections.abc import Mapping, Sequence
from typing import ClassVar
from urllib.parse import urljoin

from ...base.errors import ModeRefused
from ...base.field_kinds import FieldKinds
from ...base.metadata import TRACE_KEYS, trace_context
from ...base.token import FencingToken
from ...base.values import parse
from ...outbox.capabilities import Binding
from ...outbox.resource import (
    OFF,
    Attempt,
    AttemptOutcome,
    AttemptStatus,
    Fence,
    FenceMode,
    Guarantee,
    ModeReport,
    QueryResult,
    QueryStatus,
)
from ..common.adapter import LocalFenceAdapter
from ..common.binding import try_each
from ..common.errors import misconfigured, unavailable
from ..common.http.client import HttpClient, uses_tls
from ..common.http.request import HEADER_VALUE, InvalidRequest, NoAnswer, NotSent, Reply
from ..common.http.secrets import Secrets, origin
from ..common.ledger.modes import check_step
from ..common.ledger.query import Lookup, past_horizon
from ..common.outcomes import doubt, failed, replayed, unknown, unknown_effect
from ..common.server_url import place_of
from ..common.templates.template import NotBindable, Values
from .answer import StoredErrors, is_busy, may_deny, outcome_of
from .effect import Request, RequestTemplate, joined, key_of
from .headers import as_sent
from .proxied import ProxyLink, fence_headers
from .remedies import IF_UNANSWERED, IF_UNREACHABLE, remedy_for
lazy from .settings import Settings

_SPARE_CONNECTIONS = 4
"""Extra connections for claims and queries, which do not count towards ``concurrency``."""


class HttpResource(LocalFenceAdapter):
    """A resource of kind ``http``.

    Normally the claimed token is kept only in this process. With ``proxied``, a fencepost proxy stores it durably, and
    the guarantee depends on that proxy's configuration.
    """

    kind: ClassVar[str] = "http"
    # A query's "not applied" is never final, because a request may still be on its way, even through a proxy.
    absence_is_final = False
    no_modes = (
        "only the API sees other programs' requests",
        "put `fencepost proxy` in front of it and set proxied = true",
    )

    def __init__(self, settings: Settings, cluster_id: str, environment: Mapping[str, str]) -> None:
        super().__init__(settings.name, settings.effects, cluster_id, settings.concurrency)
        self._settings = settings
        name, effects = self.name, settings.effects
        url = self._url = settings.address(environment)
        self._address = place_of(url)
        forward_proxy = settings.proxy_address(environment)
        secret_headers = settings.secret_headers(environment)
        tls = settings.client_tls(name, encrypted=uses_tls(url, forward_proxy))
        self._templates = {effect: RequestTemplate(name, effect, each) for effect, each in effects.items()}
        self._headers = {header: as_sent(value.strip()) for header, value in (*settings.headers, *secret_headers)}
        for header, value in self._headers.items():
            if not HEADER_VALUE.fullmatch(value):
                raise misconfigured(name, f"its header {header} contains characters that HTTP does not allow")
        self._naked = settings.guarantee is Guarantee.NAKED
        self.retry_horizon_ns = 0 if self._naked else settings.horizon_ns
        # Without a key, a 409 cannot mean that a request with the same key is in progress.
        self._conflict = "failed" if self._naked and settings.conflict == "in-progress" else settings.conflict
        self._stored = StoredErrors(settings.stored_errors)
        paths = (f"{each.path} {each.query}" for each in effects.values())
        self._secrets = Secrets(url, (value for _, value in secret_headers), paths)
        self._client = HttpClient(
            name,
            self.kind,
            url,
            connect_ns=settings.connect_timeout_ns,
            answer_ns=settings.answer_timeout_ns,
            connections=settings.concurrency + _SPARE_CONNECTIONS,
            body_bytes_max=settings.answer_bytes_max,
            tls=tls,
            forward_proxy=forward_proxy,
        )
        self._proxy = ProxyLink(name, url, self._client) if settings.proxied else None

    @property
    def guarantee(self) -> Guarantee:
        return self._settings.guarantee if self._proxy is None else self._proxy.guarantee

    @property
    def guarantee_reason(self) -> str:
        return "" if self._proxy is None else self._proxy.guarantee_reason

    # -- the port ------------------------------------------------------------------------------------

    def _field_kinds(self, effect: str) -> FieldKinds:
        return self._templates[effect].field_kinds()

    async def _try_binding(self, effect: str, attempts: Sequence[Attempt]) -> Binding:
        def build(attempt: Attempt) -> None:
            request = self._bind(template, attempt)
            try:
                self._client.build(template.method, joined(self._url, request.path), request.headers, request.body)
            except InvalidRequest as error:
                raise NotBindable(error) from None

        template = self._templates[effect]
        return await try_each(build, attempts)

    async def open(self) -> None:
        """Prepare the client without connecting. Raises :class:`ConfigurationError` for a missing library or file."""
        await self._client.open()

    async def close(self) -> None:
        """Close the connections. Requests in flight are cut off and may have been applied. Safe to call twice."""
        await self._client.close()

    async def _reach(self) -> None:
        try:
            await self._client.reach()
        except NotSent as error:
            raise unavailable(self.name, f"{origin(self._url)} cannot be reached: {error}") from error

    async def claim(self, token: FencingToken, holder: str) -> Fence | None:
        before = await super().claim(token, holder)
        if self._proxy is not None:
            headers = {**self._headers, **fence_headers(self._cluster_id, token, holder)}
            return await self._proxy.claim(headers)
        return before

    # -- modes (``outbox.resource.ModalResource``) -----------------------------------------------------

    @property
    def mode_seen(self) -> ModeReport | None:
        """The proxy's last report on how it treats requests without a token, or None if there is no proxy."""
        return None if self._proxy is None else self._proxy.seen

    async def mode(self) -> ModeReport:
        return OFF if self._proxy is None else await self._proxy.mode(self._headers)

    async def set_mode(self, token: FencingToken, holder: str, mode: FenceMode, quiet_ns: int) -> ModeReport:
        """Refuse any change of the fence mode with :class:`ModeRefused`. A proxy's mode is set in the proxy's file."""
        self._pass_fence(token, holder)
        report = await self.mode()
        if check_step(self.name, report, mode, quiet_ns, time.time_ns()):
            raise ModeRefused(
                f"resource {self.name!r}: the change is safe, but a proxy takes its mode from its own file",
                next_step=f'set mode = "{mode}" under [proxy] in that file, and restart the proxy',
            )
        return report

    # -- one attempt -----------------------------------------------------------------------------------

    async def _attempt(self, token: FencingToken, holder: str, attempt: Attempt) -> AttemptOutcome:
        outcome = await self._call(token, holder, attempt)
        if self._naked and outcome.status is AttemptStatus.UNKNOWN:
            # Trust only the answer APPLIED, since the request may still be on its way.
            lookup = await self._ask(attempt)
            return replayed(lookup.result) if lookup.found is QueryStatus.APPLIED else outcome
        return outcome

    def _bind(self, template: RequestTemplate, attempt: Attempt) -> Request:
        """The parts of the request that depend on the command, with its key. Raises :class:`NotBindable`."""
        settings, request = self._settings, template.bind(attempt)
        if not self._naked:
            request.headers[settings.key_header] = key_of(attempt.operation_id, quotes=settings.key_quotes)
        return request

    async def _call(self, token: FencingToken, holder: str, attempt: Attempt) -> AttemptOutcome:
        settings, template = self._settings, self._templates.get(attempt.effect)
        if template is None:
            return unknown_effect(attempt)
        try:
            request = self._bind(template, attempt)
        except NotBindable as reason:
            return failed(reason)
        if 0 < self.retry_horizon_ns < attempt.age_ns and (known := past_horizon(attempt, await self._ask(attempt))):
            return known
        headers = {
            **self._headers,
            **request.headers,
            **template.content_header,
            # The fencing headers are for APIs that check tokens themselves.
            **fence_headers(self._cluster_id, token, holder),
        }
        if settings.send_trace and attempt.metadata and not any(name.lower() in TRACE_KEYS for name in headers):
            headers |= trace_context(attempt.metadata)
        try:
            reply = await self._send(template.method, joined(self._url, request.path), headers, request.body)
        except InvalidRequest as error:
            return failed(error)
        except NotSent as error:
            # Raise instead of returning an outcome. An outage affects all commands, and must not use up their attempts.
            why = f"{origin(self._url)} cannot be reached: {error}"
            raise unavailable(self.name, why, error.remedy or IF_UNREACHABLE) from error
        except NoAnswer as error:
            return unknown(f"no answer: {self._secrets.hide(str(error))}")._because(remedy=IF_UNANSWERED)
        outcome = await self._outcome_of(attempt, reply)
        return outcome._because(remedy=remedy_for(reply.status)) if outcome.error else outcome

    async def _send(self, method: str, url: str, headers: Mapping[str, str], body: bytes | None = None) -> Reply:
        """Send a request. Follows a redirect only if it adds or drops a trailing slash.

        Any other redirect may lead to a login page, whose 200 would be taken for success.
        """
        reply = await self._client.request(method, url, headers=headers, content=body, whole=False)
        if reply.status in (307, 308) and self._proxy is None:
            path, mark, query = url.partition("?")
            twin = (path.removesuffix("/") if path.endswith("/") else f"{path}/") + mark + query
            # The first request was sent, so its response is used if the second request cannot be sent.
            with contextlib.suppress(ValueError, NotSent):
                if urljoin(url, reply.headers.get("Location", "")) == twin:
                    return await self._client.request(method, twin, headers=headers, content=body, whole=False)
        return reply

    async def _outcome_of(self, attempt: Attempt, reply: Reply) -> AttemptOutcome:
        if self._proxy is not None and (outcome := self._proxy.outcome(reply)):
            # If the proxy reports the request as in doubt, it will never resend it. Ask the API whether it was applied.
            lookup = await self._ask(attempt) if outcome.status is AttemptStatus.DOUBT else Lookup()
            return replayed(lookup.result) if lookup.found is QueryStatus.APPLIED else outcome
        outcome = outcome_of(reply, self._settings.answer_bytes_max, time.time_ns(), self._secrets, self._conflict)
        stored = not self._naked and self._stored.is_stored(attempt.operation_id, reply)
        if not stored or outcome.status is not AttemptStatus.UNKNOWN:
            return outcome
        why = f"the API keeps this answer under the key: {outcome.error}"
        lookup = await self._ask(attempt)
        if lookup.found is QueryStatus.NOT_APPLIED:
            return failed(f"{why}, and says that it was not applied", replayed=True)
        return replayed(lookup.result) if lookup.found is QueryStatus.APPLIED else doubt(why)

    # -- the query -------------------------------------------------------------------------------------

    async def query(self, attempt: Attempt) -> QueryResult:
        return (await self._ask(attempt)).answered(self.name)

    async def _ask(self, attempt: Attempt) -> Lookup:
        template = self._templates.get(attempt.effect)
        if template is None or template.query is None:
            return Lookup()
        try:
            values = Values(attempt)
            # Send the effect's headers with the query too. A header may select an account, and a 404 from the wrong
            # account would be read as "not applied".
            headers = {**self._headers, **template.headers(values)}
            reply = await self._send("GET", joined(self._url, template.query.fill(values)), headers)
        except (NotBindable, InvalidRequest) as error:
            return Lookup(error=str(error))
        except (NotSent, NoAnswer) as error:
            return Lookup(error=self._secrets.hide(str(error)), transient=True)
        if reply.status in (404, 410):
            return Lookup(QueryStatus.NOT_APPLIED)
        outcome = outcome_of(reply, self._settings.answer_bytes_max, time.time_ns(), self._secrets)
        if outcome.status is not AttemptStatus.SUCCEEDED:
            transient = reply.status >= 500 or reply.status in (401, 407) or is_busy(reply)
            return Lookup(error=outcome.error, transient=transient)
        body = parse(outcome.result)["body"]
        if not isinstance(body, dict | list) and may_deny(reply, self._settings.answer_bytes_max):
            return Lookup(error="its answer is longer than answer_max, or is not valid JSON")
        applied = body.get("applied", True) if isinstance(body, dict) else True
        if not isinstance(applied, bool):
            return Lookup(error=f"applied is {str(applied)[:60]!r}")
        return Lookup(QueryStatus.APPLIED, outcome.result) if applied else Lookup(QueryStatus.NOT_APPLIED)
