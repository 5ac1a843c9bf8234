"""The client side of a `fencepost proxy` in front of an HTTP resource's API."""

import re
from collections.abc import Mapping
from typing import Any

from ...base.errors import DuplicateGeneration, FenceError, ResourceUnavailable, StaleLeader, WrongCluster
from ...base.token import FencingToken
from ...base.values import json_or_text
from ...outbox.resource import OFF, AttemptOutcome, AttemptStatus, Fence, FenceMode, Guarantee, ModeReport
from ...outbox.state.causes import Cause
from ...outbox.state.phrases import KEY_REUSED
from ..common.errors import unavailable
from ..common.http.client import HttpClient
from ..common.http.request import NoAnswer, NotSent, Reply
from ..common.http.secrets import origin
from ..common.outcomes import doubt, failed, unknown

PROXY_HEADER = "X-Fencepost-Proxy"
"""Marks the proxy's own responses, as opposed to the API's."""
SECRET_HEADER = "X-Fencepost-Secret"
FENCE_HEADER = "X-Fencepost-Fence"
"""The token that the proxy has accepted, on its refusal of a lower token. Releases up to 0.5 do not send it."""

_FENCE_ERRORS: dict[str, type[FenceError]] = {
    error.code: error for error in (StaleLeader, DuplicateGeneration, WrongCluster)
}
_KEYED_REASON = (
    "the proxy refuses stale tokens and repeats, and its API recognises no keys: a request whose response is lost "
    "is put in doubt"
)
_FENCED_REASON = "by the proxy, for requests that pass through it"


def fence_headers(cluster_id: str, token: FencingToken, holder: str) -> dict[str, str]:
    return {
        "X-Fencepost-Cluster": cluster_id,
        "X-Fencepost-Token": f"{token.incarnation}.{token.term}",
        "X-Fencepost-Holder": holder,
    }


class ProxyLink:
    """Claims the fence at the proxy and interprets its refusals."""

    def __init__(self, name: str, url: str, client: HttpClient) -> None:
        self._name = name
        self._url = f"{origin(url)}/.fencepost/"
        self._client = client
        self.seen = OFF
        self.guarantee = Guarantee.KEYED
        self.guarantee_reason = "the proxy has not been asked yet"

    async def claim(self, headers: Mapping[str, str]) -> Fence | None:
        """Claim durably, wait for requests with lower tokens to end, and return the previous fence.

        Raises :class:`FenceError` or :class:`ResourceUnavailable`.
        """
        fields = await self._request("POST", "claim", headers, expected="upstream_keyed")
        # The resource is fenced only if the API deduplicates and the proxy is in mode "enforce". In mode "observe", the
        # proxy forwards a stale leader's requests.
        fenced = fields["upstream_keyed"] is True and fields.get("mode") == "enforce"
        self.guarantee = Guarantee.FENCED if fenced else Guarantee.KEYED
        self.guarantee_reason = _FENCED_REASON if fenced else _KEYED_REASON
        if fields.get("mode") != "enforce":
            self.guarantee_reason = "the proxy only observes: it counts stale tokens and refuses none"
        previous = fields.get("previous")
        if not isinstance(previous, str):
            return None
        incarnation, _, term = previous.partition(".")
        return Fence(FencingToken(int(incarnation), int(term)), str(fields.get("previous_holder", "")))

    async def mode(self, headers: Mapping[str, str]) -> ModeReport:
        """Ask the proxy how it treats requests without a token, and how many it has seen.

        Raises :class:`ResourceUnavailable`.
        """
        await self._request("GET", "status", headers, expected="would_reject")
        return self.seen

    async def _request(self, method: str, path: str, headers: Mapping[str, str], expected: str) -> dict[str, Any]:
        try:
            reply = await self._client.request(method, self._url + path, headers=headers, whole=False)
        except (NotSent, NoAnswer) as error:
            raise ResourceUnavailable(f"resource {self._name!r}: its proxy does not answer: {error}") from error
        self.raise_for(reply)
        fields = _json(reply)
        if reply.status == 401:
            raise ResourceUnavailable(
                f"resource {self._name!r}: its proxy does not admit this node",
                next_step=f"give [proxy] and [resources.{self._name}] the same secret, in secret_env or secret_file",
            )
        if reply.status != 200 or expected not in fields:
            raise ResourceUnavailable(
                f"resource {self._name!r}: {self._url}{path} is not a fencepost proxy: HTTP {reply.status}",
                next_step=f"correct url under [resources.{self._name}], or set proxied = false",
            )
        self.seen = _report(fields)
        return fields

    def raise_for(self, reply: Reply) -> None:
        """If the response is the proxy's refusal of our token, raise the matching :class:`FenceError`."""
        kind = _FENCE_ERRORS.get(reply.headers.get(PROXY_HEADER, ""))
        if kind is not None:
            fix = "if that cluster is deleted, restart the proxy with this cluster's id and a new fence file"
            error = kind(
                f"resource {self._name!r}: its proxy says: {_json(reply).get('detail', '')}",
                next_step=fix if kind is WrongCluster else "",
            )
            numbers = re.fullmatch(r"(\d{1,20})\.(\d{1,20})", reply.headers.get(FENCE_HEADER, ""))
            if numbers and isinstance(error, StaleLeader):
                error.fence_token = FencingToken(*map(int, numbers.groups()))
            raise error

    def outcome(self, reply: Reply) -> AttemptOutcome | None:
        """The attempt's outcome if the proxy itself made the response, or None if the response came from the API.

        Raises :class:`FenceError`, or :class:`ResourceUnavailable` if the proxy cannot reach the API.
        """
        code = reply.headers.get(PROXY_HEADER, "")
        if not code:
            return None
        self.raise_for(reply)
        why = f"{code}: {_json(reply).get('detail', '')}"
        if code == "OUTCOME_UNKNOWN":
            if self.guarantee is Guarantee.FENCED:
                # The API deduplicates, so the command may be retried for as long as the API remembers its key.
                return unknown(why)
            return doubt(why)
        if code == "BUSY":
            return AttemptOutcome(AttemptStatus.UNKNOWN, b"", why, False, 1_000_000_000)
        if code == "RESOURCE_UNAVAILABLE":
            raise unavailable(self._name, f"its proxy says: {why}")
        if code == "OPERATION_ID_REUSED":
            return failed(f"{why} ({KEY_REUSED})")._because(Cause.ID_REUSED, Cause.KEY_REUSED)
        return failed(why)


def _report(fields: Mapping[str, Any]) -> ModeReport:
    """Convert the proxy's report. Its list of guarded tables stays empty, because a proxy checks every request."""
    names = ("observed_ns", "unfenced", "would_reject", "last_unfenced_ns")
    counts = {name: fields[name] for name in names if isinstance(fields.get(name), int)}
    return OFF._replace(mode=FenceMode(fields.get("mode", FenceMode.OFF)), **counts)


def _json(reply: Reply) -> dict[str, Any]:
    fields = json_or_text(reply.body)
    return fields if isinstance(fields, dict) else {}
