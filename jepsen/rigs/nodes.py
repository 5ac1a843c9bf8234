"""A cluster of real node processes for the rigs, the tests and the benchmarks."""

from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

from ...server.config.cluster_files import ADMIN, TLS_FOLDER, client_address, node_tables, tls_table
from ...testing.cluster.local import NodeProcesses, Status, free_peer_addresses, read_log_lines
from ...transport.tls.credentials import Credentials


class LocalCluster(NodeProcesses):
    """The demo's cluster, and what tests need besides: TLS, new members, and access to each node's files.

    ``commands`` overrides ``command`` for individual nodes, and ``environment`` has further variables for all. With
    ``initial_level=0`` the files omit that key.
    """

    def __init__(
        self,
        folder: Path,
        *,
        definitions: str = "",
        commands: Mapping[str, Sequence[str]] | None = None,
        environment: Mapping[str, str] | None = None,
        tls: bool = False,
        **options: Any,
    ) -> None:
        super().__init__(folder, definitions=definitions, tls=tls, **options)
        self._definitions = definitions
        self.commands = {node: tuple((commands or {}).get(node) or usual) for node, usual in self.commands.items()}
        self.environment.update(environment or {})
        if tls:
            self.credentials = self.credentials_of(ADMIN)
            self._questions = self._status_client()  # The first client has not connected yet.

    async def use(self, credentials: Credentials) -> None:
        """Connect with these credentials from now on."""
        await self._questions.close()
        self.credentials = credentials
        self._questions = self._status_client()

    def credentials_of(self, name: str) -> Credentials:
        folder = self.folder / TLS_FOLDER
        return Credentials(ca=folder / "ca.crt", cert=folder / f"{name}.crt", key=folder / f"{name}.key")

    def issue(self, name: str, *roles: str) -> Credentials:
        """Issue or replace the certificate for ``name``. The cluster must have been created with ``tls``."""
        from ...server.config.certificates import Authority
        from ...server.config.cluster_files import replace_files

        replace_files(Authority.open(self.folder / TLS_FOLDER).issue(name, roles, ["127.0.0.1"]))
        return self.credentials_of(name)

    def prepare(self, node: str, *, incarnation: int = 1) -> str:
        """Write the configuration of a new node that will wait to be added, and return its peer address."""
        peer = free_peer_addresses([node], reserved=self._reserved)[node]
        own = node_tables(
            self.cluster_id, node, peer, client_address(peer), self.peers, join=True, incarnation=incarnation
        )
        if self.credentials is not None:
            self.issue(node, "peer")
            own += tls_table(node)
        (self.folder / f"{node}.toml").write_text(f"{own}\n{self._definitions}", encoding="utf-8")
        self.nodes = (*self.nodes, node)
        self.peers[node], self.endpoints[node] = peer, client_address(peer)
        self.commands[node] = next(iter(self.commands.values()))
        return peer

    async def launch(self, *nodes: str) -> None:
        """Start these nodes. A subclass also waits for what its program needs."""
        self.start(*nodes)

    async def all_ready(self, *, within_s: float = 30.0) -> Status:
        """Like :meth:`ready`, but also wait until every node, not just a majority, is up and has caught up."""
        await self.caught_up((await self.ready(within_s=within_s))["commit_index"], within_s=within_s)
        return await self.ready(within_s=within_s)

    def data_path(self, node: str) -> Path:
        """The node's data directory, in the layout that ``cluster init`` creates."""
        return self.folder / node

    def log_lines(self, node: str) -> list[dict[str, Any]]:
        return read_log_lines(self.log_path(node))
