"""Finding the leader: connecting, following hints and probing.

The engine asks for a link to send on and reports what the nodes answer. Calls wait in :meth:`LeaderSearch.leader` for
the same probes.
"""

import asyncio
from collections.abc import Sequence
from functools import partial
from typing import Any, Protocol

from ..base.errors import TransportError
from ..outbox.requests import Answer
from ..transport.alarm import Alarm
from ..transport.backoff import jittered_s
from .endpoints import Endpoints
from .link import ClientLink, ClientOptions, Endpoint, LinkOwner
from .requests import last_leader_of
from .silence import SilenceWatch

SWEEP_S = 0.25
SILENT_SWEEPS = 4
"""A link with pending requests is dropped after this many consecutive link checks without incoming data.

Waiting for a disconnect is not enough, because a paused node keeps its sockets open.
"""
HEDGE_S = 0.3
"""If connecting to an endpoint takes longer than this, the next endpoint is tried in parallel."""
LATE_SWEEPS = 4
"""If a request is unanswered after this many periodic link checks, the client asks whether the node still leads."""
PROBE_PAUSE_S = 0.1
"""The pause between rounds of probes while a call waits for a leader."""
FULL_PAUSE_S = 0.5
"""The pause between probes while the leader is known but has reached its connection limit."""
MEMBERS_REFRESH_S = 10
"""How often a client that is submitting asks the leader who the members are."""

PROBE = {"probe": True}
"""With these parameters, ``status`` names the leader even to a client without the right to read."""

_S = 1_000_000_000


class SearchOwner(LinkOwner, Protocol):
    """The interface that :class:`LeaderSearch` needs from the client's engine."""

    closed: bool

    @property
    def waiting(self) -> bool:
        """Whether requests are queued."""

    def leader_seen(self, link: ClientLink) -> None:
        """The node on ``link`` leads or names a leader."""

    def leader_confirmed(self, link: ClientLink, replaced: ClientLink | None) -> None:
        """The node on ``link`` is a confirmed leader: resend overdue requests to it, and those on ``replaced``."""

    def refused_by_all(self) -> None:
        """Every endpoint refused the handshake, so waiting is pointless."""

    def call_on(self, link: ClientLink, method: str, parameters: dict[str, Any]) -> asyncio.Future[Any]: ...


class LeaderSearch:
    """Tracks the presumed leader. Sets the alarm ``wake`` to the time at which the search should continue."""

    def __init__(self, addresses: Sequence[str], owner: SearchOwner, options: ClientOptions, wake: Alarm) -> None:
        self._owner = owner
        self._now = options.now_ns
        self._randomness = options.randomness
        self._routes = options.routes
        self._wake_alarm = wake
        self.endpoints = Endpoints(addresses, options)
        self.silence = SilenceWatch(options, self._probe_others)
        self._hold_until_ns = 0
        self._redirects = 0
        self._leaderless_sweeps = 0
        self._trusted_sweeps = 0
        """The number of link checks to wait before a late answer may trigger another status request."""
        self._refresh_at_ns = 0
        self._probing: dict[Endpoint, bool] = {}
        """The endpoints that have been asked for their status and have not answered yet.

        Each endpoint maps to a flag. True means: if this endpoint turns out not to be the leader, ask all other
        endpoints.
        """
        self._found: asyncio.Future[Endpoint] | None = None

    def link(self) -> ClientLink | None:
        """The link to the presumed leader, or None during the search."""
        link = self.endpoints.target.link
        if link is None or self._hold_until_ns:
            now = self._now()
            if now < self._hold_until_ns:
                self._wake_alarm.set(self._hold_until_ns)
                return None
            self._hold_until_ns = 0
            if link is None:
                self._seek(now)
                link = self.endpoints.target.link
        return link

    def _seek(self, now: int) -> None:
        """The presumed leader has no link: switch to a connected endpoint, or start connecting."""
        order = self.endpoints.rotation()
        for endpoint in order:
            if endpoint.link is not None:
                self.endpoints.target = endpoint
                return
            if endpoint.connecting:
                hedge_at = endpoint.attempt_since_ns + int(HEDGE_S * _S)
                if now < hedge_at:
                    self._wake_alarm.set(hedge_at)
                    return
            elif endpoint.not_before_ns <= now:
                self.endpoints.target = endpoint
                self.connect(endpoint)
                self._wake_alarm.set(now + int(HEDGE_S * _S))
                return
        later = [endpoint.not_before_ns for endpoint in order if not endpoint.connecting]
        if later:
            self._wake_alarm.set(min(later))

    def connect(self, endpoint: Endpoint) -> asyncio.Task[ClientLink]:
        """Start a connection attempt even during backoff, or return the attempt that is already running."""
        return endpoint.connect(self._owner, self._connected)

    def _connected(self, endpoint: Endpoint, error: BaseException | None) -> None:
        if self._owner.closed:
            if endpoint.link is not None:
                endpoint.link.abort("the client was closed")
            return
        if error is None:
            if self.endpoints.target.link is None:
                self.endpoints.target = endpoint
            if endpoint in self._probing:
                self._probe(endpoint, widen=self._probing.pop(endpoint))
        else:
            self._gone(endpoint, error)
            if self._probing.pop(endpoint, False):
                self._probe_all()
            if all(each.refusal for each in self.endpoints):
                self._owner.refused_by_all()
        self._owner.may_send()

    def _gone(self, endpoint: Endpoint, error: BaseException) -> None:
        endpoint.failed(error)
        self.endpoints.move_on_from(endpoint)

    def lost(self, link: ClientLink) -> bool:
        """Handle the end of a link. Returns False if the link was no longer its endpoint's current link."""
        endpoint = link.endpoint
        if endpoint.link is not link:
            return False
        endpoint.link = None
        self._gone(endpoint, TransportError(f"connection lost ({link.why})"))
        return True

    def sweep_links(self, sweep_s: float) -> None:
        """Ping silent links, and drop those that stay silent."""
        for endpoint in self.endpoints:
            link = endpoint.link
            if link is None:
                continue
            if link.outstanding <= 0:
                link.heard = True  # Silence is normal on a link without pending requests.
            silent = link.sweep()
            if silent >= SILENT_SWEEPS:
                link.abort(f"no answer for {sweep_s * SILENT_SWEEPS:g} s")
                # Report the loss now. asyncio would report the aborted connection only in the next loop iteration.
                self._owner.link_lost(link)
                # Followers that have not noticed the failure may still name this node as the leader.
                endpoint.not_before_ns = self._now() + 2 * _S
            elif silent:
                link.ping(silent)

    @property
    def awaits_answers(self) -> bool:
        """Whether any link has an unanswered request."""
        return any(endpoint.link is not None and endpoint.link.outstanding for endpoint in self.endpoints)

    def executed_by(self, endpoint: Endpoint, now: int) -> None:
        """Record a successful answer. If the answer came from the presumed leader, the search is over."""
        if endpoint is self.endpoints.target:
            self._redirects = 0
            self._leaderless_sweeps = 0
            if now >= self._refresh_at_ns:
                self._refresh_at_ns = now + MEMBERS_REFRESH_S * _S
                self._probe(endpoint)
                self._leave_followers()

    def _leave_followers(self) -> None:
        """Close idle links to followers, so that a client does not occupy a connection on every node."""
        for endpoint in self.endpoints:
            link = endpoint.link
            if link is not None and link.to_follower and not link.outstanding and endpoint is not self.endpoints.target:
                endpoint.abort()

    def not_the_leader(self, link: ClientLink, answer: Answer) -> None:
        """Switch to the leader that a follower names, unless redirects form a cycle or that leader has just failed."""
        endpoint, hint = link.endpoint, answer.detail and self._routes.to_leader(answer.detail)
        if answer.detail:
            self._owner.leader_seen(link)
        link.to_follower, link.names_own_address = True, hint == endpoint.address
        self._refresh_at_ns = 0
        if endpoint.probed_term != answer.term:  # A status reply from the same term is more detailed, so keep it.
            term = f" in term {answer.term}" if answer.term else ""
            endpoint.last_status = f"up, not the leader{term}, " + (f"names {hint}" if hint else "knows no leader")
        if endpoint is not self.endpoints.target or self._hold_until_ns:
            return
        now = self._now()
        leader = self.endpoints.named = self.endpoints.learn(hint, link.cluster_id) if hint else None
        if leader is not None and leader.busy is not None:
            # The leader is known but at its connection limit. Wait for it, since polling the followers would only add
            # load.
            self.endpoints.target = leader
            self._hold_until_ns = max(leader.not_before_ns, now + int(PROBE_PAUSE_S * _S))
            return
        if leader is not None and leader is not endpoint and leader.not_before_ns <= now:
            self.endpoints.target = leader
            self._redirects += 1
            if self._redirects <= 2:
                return
        else:
            self.endpoints.move_on_from(endpoint)
        # No leader, or circular hints: an election is in progress. Pause before retrying.
        self._hold_until_ns = now + int(jittered_s(self._randomness, 0.05, 0.2) * _S)

    async def leader(self) -> Endpoint | None:
        """Wait until a node says that it leads. None if no endpoint can be reached, or the client was closed."""
        if self._found is None:
            self._found = asyncio.get_running_loop().create_future()
        found = self._found
        failures = {endpoint: endpoint.failures for endpoint in self.endpoints}
        self._probe(self.endpoints.target, widen=True)
        while not self._owner.closed:
            await asyncio.wait({found}, timeout=FULL_PAUSE_S if self.endpoints.leader_is_full else PROBE_PAUSE_S)
            if found.done():
                return found.result()
            if all(each.link is None and each.failures > failures.get(each, 0) for each in self.endpoints):
                break
            self._probe_all()
        return None

    def sweep_requests(self, *, pending: bool, late: bool) -> None:
        """Ask nodes for their status if queued requests have no leader, or if an answer is ``late``.

        Pings are not enough, because a leader that is cut off from its peers still answers pings. A late answer usually
        means a slow effect, so only the leader is asked at first. While any request is ``pending``, the leader is also
        watched for silence.
        """
        target, named = self.endpoints.target, self.endpoints.named
        if not pending or self.endpoints.leader_is_full:
            self.silence.stop()
        elif target.link is not None and target.link.outstanding:
            self.silence.watch(target)
        elif named is not None and named.connecting:
            self.silence.watch(named)
        leaderless = (self._owner.waiting or self._hold_until_ns) and not self.endpoints.leader_is_full
        self._leaderless_sweeps = self._leaderless_sweeps + 1 if leaderless else 0
        self._trusted_sweeps -= 1
        if self._leaderless_sweeps >= 2:
            self._probe_all()
        elif late and self._trusted_sweeps <= 0:
            self._probe(target, widen=True)

    def _probe_others(self) -> None:
        self._probe_all(but=self.silence.silent)

    def _probe_all(self, *, but: Endpoint | None = None) -> None:
        now = self._now()
        for endpoint in self.endpoints:
            if endpoint is not but and (endpoint.link is not None or endpoint.not_before_ns <= now):
                self._probe(endpoint)

    def _probe(self, endpoint: Endpoint, *, widen: bool = False) -> None:
        if endpoint in self._probing or self._owner.closed:
            return
        self._probing[endpoint] = widen
        if endpoint.link is None:
            self.connect(endpoint)
        else:
            reply = self._owner.call_on(endpoint.link, "status", PROBE)
            reply.add_done_callback(partial(self._probed, endpoint.link, self._now()))

    def _probed(self, link: ClientLink, asked_ns: int, future: asyncio.Future[Any]) -> None:
        widen = self._probing.pop(link.endpoint, False)
        status = None if future.exception() else future.result()
        if status is not None:
            self.silence.probe_ns = self._now() - asked_ns
        leads = not link.closed and isinstance(status, dict) and self.heard(link, status)
        if widen and not leads:
            self._probe_all()

    def heard(self, link: ClientLink, status: dict[str, Any]) -> bool:
        """Learn the members and the leader from a node's status.

        Returns whether the node leads and reaches a quorum.
        """
        endpoint = link.endpoint
        role, term, leader = status.get("role"), status.get("term", 0), status.get("leader")
        endpoint.probed_term = term
        endpoint.last_status = f"up, {role} in term {term}, " + (
            f"leader {leader}" if leader else last_leader_of(status)
        )
        self.endpoints.awaited = status.get("history", {}).get("awaited", [])
        link.to_follower = role != "leader"
        link.leader_term = term if role == "leader" else 0
        leads = role == "leader" and all(each.link.leader_term <= term for each in self.endpoints if each.link)
        confirmed = leads and bool(status.get("confirmed", True))

        to_node, peers = self._routes.to_node, status.get("peers") or {}
        members = {node: to_node(node, peer.get("client_address") or "") for node, peer in peers.items()}
        if address := to_node(leader or "", status.get("leader_client_address") or ""):
            members[leader or ""] = address
        link.names_own_address = link.to_follower and address == endpoint.address
        self.endpoints.learn_members(members, link.cluster_id, complete=confirmed)
        self.endpoints.named = next((each for each in self.endpoints if each.address == address), None)

        if confirmed:
            self._trusted_sweeps = LATE_SWEEPS
            self._owner.leader_confirmed(link, self._end_silence(endpoint))
        if leads:
            self.endpoints.target = endpoint
            self._owner.may_send()
            if self._found is not None:
                self._found.set_result(endpoint)
                self._found = None
        return confirmed

    def _end_silence(self, leader: Endpoint) -> ClientLink | None:
        """Stop looking for a successor. Returns the link to the silent node that ``leader`` has replaced, if any."""
        silent = self.silence.silent
        if silent is None:
            return None
        self.silence.stop()
        self._hold_until_ns = 0
        return None if silent.node_id == leader.node_id else silent.link  # One node may have two addresses.
