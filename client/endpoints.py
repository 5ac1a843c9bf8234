"""The endpoints that a client knows, and the presumed leader."""

from collections.abc import Iterator, Mapping, Sequence

from ..base.errors import Busy, FencepostError, HandshakeRefused, NoLeader, TlsFailed
from ..transport.address import is_loopback
from ..transport.wire.founders import waits_for
from .link import ClientOptions, Endpoint

ENDPOINTS_MAX = 64
"""The most endpoints that a client keeps. Nodes report further addresses, so the list could otherwise grow forever."""


class Endpoints:
    """The configured endpoints in order, then the discovered ones."""

    def __init__(self, addresses: Sequence[str], options: ClientOptions) -> None:
        self._options = options
        self._by_address = {address: Endpoint(address, options, listed=True) for address in addresses}
        self.named: Endpoint | None = None
        """The leader according to the last node that answered."""
        self.target = next(iter(self._by_address.values()))
        """The presumed leader."""
        self.awaited: list[str] = []
        """The voters that a new cluster's first election waits for, according to the last node that gave its status."""

    def __iter__(self) -> Iterator[Endpoint]:
        return iter(list(self._by_address.values()))

    def at(self, address: str) -> Endpoint | None:
        """Find or add an endpoint. None if the address is invalid or the table is full."""
        endpoint = self._by_address.get(address)
        if endpoint is None and len(self._by_address) < ENDPOINTS_MAX:
            try:
                endpoint = Endpoint(address, self._options, listed=False)
            except FencepostError:
                return None
            self._by_address[address] = endpoint
        return endpoint

    def learn(self, address: str, cluster_id: str) -> Endpoint | None:
        """Add an address that a node reported.

        From the client's host, the address might lead to a different cluster, so the endpoint must present
        ``cluster_id``.
        """
        endpoint = self.at(address)
        if endpoint is not None and not endpoint.listed:
            endpoint.cluster_id = cluster_id
        return endpoint

    def learn_members(self, members: Mapping[str, str], cluster_id: str, *, complete: bool) -> None:
        """Add ``members``, which maps node ids to addresses. If the list is ``complete``, forget members not in it."""
        for endpoint in self:
            in_use = endpoint.listed or endpoint.link or endpoint.connecting or endpoint is self.target
            if complete and not in_use and endpoint.address not in members.values():
                del self._by_address[endpoint.address]
        connected = {endpoint.node_id for endpoint in self if endpoint.link is not None}
        for node_id, address in members.items():
            if node_id not in connected and (learned := self.learn(address, cluster_id)):
                learned.node_id = node_id

    def learn_from(self, other: Endpoints) -> None:
        """Copy the endpoints of another event loop's engine.

        ``other`` is only read, since its thread may be using it.
        """
        for known in other:
            endpoint = self.learn(known.address, known.cluster_id)
            if endpoint is not None and known is other.target:
                self.target = endpoint

    @property
    def leader_is_full(self) -> bool:
        return self.named is not None and self.named.busy is not None

    def overload(self) -> Busy | None:
        """The error to report if the leader, or every running node, has no capacity for this client."""
        for each in [self.named] if self.any_up else [self.named, *self]:
            if each is not None and each.busy is not None:
                message = f"{each.address} refused the connection: {each.last_status}"
                return Busy(message, tried=self.tried(), next_step=each.busy.next_step)
        return None

    def why_no_leader(self, consequence: str = "") -> NoLeader | None:
        """The error to report if a new cluster waits for voters, or if this client cannot reach a leader's address."""
        named = self.named
        if named is None and self.awaited and self.any_up:
            return NoLeader(waits_for(self.awaited) + consequence, tried=self.tried(), next_step="fencepost status")
        if named is None or not self.any_up:
            return None
        if named.link is None and named.failures:
            why = f"cannot be reached from here ({named.last_status})"
        elif named.link is not None and named.link.names_own_address:
            why = "leads to another node from here"
        else:
            return None
        if is_loopback(named.address):
            remedy = "if the leader runs on another machine, connect from there, or give each node's client port an "
            remedy += "address that other machines can reach"
        else:
            remedy = "if the leader runs, open its port to this machine"
        message = f"the leader's address {named.address} {why}{consequence}"
        return NoLeader(message, tried=self.tried(), next_step=f"{remedy}; see:  fencepost status")

    def rotation(self) -> list[Endpoint]:
        """All endpoints in the order to try them, beginning with the presumed leader."""
        endpoints = list(self._by_address.values())
        at = endpoints.index(self.target)
        return endpoints[at:] + endpoints[:at]

    def move_on_from(self, endpoint: Endpoint) -> None:
        """If ``endpoint`` is the presumed leader, presume the next endpoint to be the leader instead."""
        if endpoint is self.target:
            order = self.rotation()
            self.target = order[1 % len(order)]

    @property
    def any_up(self) -> bool:
        return any(endpoint.link is not None for endpoint in self._by_address.values())

    def refusal(self) -> HandshakeRefused | None:
        """The error to report if any endpoint refused the handshake."""
        first = next((each.refusal for each in self if each.refusal), None)
        return first and type(first)(first.message, tried=self.tried(), next_step=first.next_step)

    def credentials_refusal(self) -> HandshakeRefused | None:
        """The error to report if TLS or authentication fails with the leader, or with every node that is running."""
        refusal = self.refusal() if not self.any_up or (self.named and self.named.refusal) else None
        return refusal if refusal and refusal.exit_code == TlsFailed.exit_code else None

    def failures(self) -> dict[str, BaseException | None]:
        return {each.address: each.failure for each in self}

    def tried(self) -> list[str]:
        """The ``tried`` list of an error: one line for each endpoint that was configured or contacted."""
        return [e.line() for e in self._by_address.values() if e.listed or e.last_status != "not tried"]
