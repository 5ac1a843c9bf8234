"""The two forms in which docs/production.md deploys an application, and the manual's procedures for each."""

import json
import shutil
from abc import ABC, abstractmethod
from contextlib import ExitStack
from pathlib import Path
from typing import Any

from ....server.config.cluster_files import client_address
from ....testing.cluster.local import free_peer_addresses
from ..servers import Nginx, reachable
from .processes import Processes
from .rules import STALL_AFTER_S

_BALANCER = """
upstream workers {{ {servers} keepalive 32; keepalive_timeout 1s; }}
server {{
    listen 127.0.0.1:{port};
    location / {{
        proxy_pass http://workers;
        proxy_http_version 1.1;
        proxy_set_header Connection "";
        proxy_next_upstream error;
        proxy_read_timeout 700s;
    }}
}}
"""


class Form(ABC):
    nodes: list[str]
    """The ids of the nodes, which are also the names of their data directories."""
    node_hosts: list[str]
    """The processes that run nodes."""
    handler_hosts: list[str]
    """The processes that run handlers."""

    def __init__(self, processes: Processes, stack: ExitStack) -> None:
        self.processes, self.folder, self._stack = processes, processes.folder, stack
        self.web_ports: list[int] = []
        self._addresses: dict[str, str] = {}

    def address(self, name: str) -> str:
        if name not in self._addresses:
            self._addresses |= free_peer_addresses([name], reserved=self._stack)
        return self._addresses[name]

    def port(self, name: str) -> int:
        return int(self.address(name).rpartition(":")[2])

    def endpoints(self) -> list[str]:
        return [client_address(self.address(node)) for node in self.nodes]

    def command_line(self, *arguments: str, timeout_s: int = 60) -> list[str]:
        return ["fencepost", "--endpoints", ",".join(self.endpoints()), "--timeout", f"{timeout_s}s", *arguments]

    def fencepost(self, *arguments: str) -> str:
        return self.processes.run(*self.command_line(*arguments)).stdout

    def lines(self, *arguments: str) -> list[dict[str, Any]]:
        return [json.loads(line) for line in self.fencepost("-o", "jsonl", *arguments).splitlines()]

    def start(self, *names: str, may_refuse: bool = False) -> None:
        """Start these servers, and wait until they listen or, with ``may_refuse``, have ended."""

        def is_settled(name: str) -> bool:
            return reachable(self.port(name)) or (may_refuse and name in self.processes.restarted)

        self.processes.start(*names)
        self.processes.wait_until(lambda: all(map(is_settled, names)), f"start of {names}")

    def restart(self, *names: str) -> None:
        """Restart these servers one after another."""
        for name in names:
            self.processes.stop(name)
            self.start(name)
            if name in self.nodes:
                self.fencepost("wait", "--for", f"node={name}:caught-up")

    @abstractmethod
    def define_drill(self) -> None:
        """Define the server ``drill``: a node n1 with the live definitions, but with its own address and directory."""

    def _install(self, settings: dict[str, Any], *web_servers: str) -> None:
        shutil.copy(Path(__file__).with_name("shop.py"), self.folder)
        self.processes.environment["SHOP"] = json.dumps(settings)
        self.processes.run("shop")
        for name in web_servers:
            self.web_ports.append(self.port(name))
            self.processes.programs[name] = ["uvicorn", "shop:app", f"--port={self.port(name)}", "--no-access-log"]


class Single(Form):
    """Two web servers, one of which runs the node."""

    def __init__(self, processes: Processes, stack: ExitStack, settings: dict[str, Any]) -> None:
        super().__init__(processes, stack)
        self.nodes = ["n1"]
        self.node_hosts = self.handler_hosts = ["web1", "web2"]
        self._settings = {
            **settings,
            "data": "n1",
            "single": {"address": self.address("n1"), "stall_after_s": STALL_AFTER_S},
        }
        self._install(self._settings, *self.node_hosts)

    def define_drill(self) -> None:
        settings = {**self._settings, "data": "drill/n1", "single": {"address": self.address("drill")}}
        self.processes.own_variables["drill"] = {"SHOP": json.dumps(settings)}
        self.processes.programs["drill"] = ["uvicorn", "shop:app", "--port=0"]


class Cluster(Form):
    """A web server, three nodes, and two workers behind nginx."""

    def __init__(self, processes: Processes, stack: ExitStack, settings: dict[str, Any]) -> None:
        super().__init__(processes, stack)
        self.nodes = self.node_hosts = ["n1", "n2", "n3"]
        self.handler_hosts = ["worker1", "worker2"]
        self._install(settings, "web")
        for name in self.handler_hosts:
            processes.programs[name] = ["fencepost", "worker", "shop:outbox", "--listen", self.address(name)]
        balancer = Nginx(self.folder)
        servers = " ".join(f"server {self.address(name)} max_fails=0;" for name in self.handler_hosts)
        balancer.site.write_text(_BALANCER.format(servers=servers, port=balancer.port))
        stack.enter_context(balancer)

        self.definitions = self.folder / "resources.toml"
        service = f"http://127.0.0.1:{balancer.port}"
        self.definitions.write_text(self.fencepost("definitions", "shop:outbox", "--service", service))
        self._init(",".join(f"{node}={self.address(node)}" for node in self.nodes), out=".")
        processes.environment["FENCEPOST_OUTBOX_STALL_AFTER"] = f"{STALL_AFTER_S}s"
        for node in self.nodes:
            self._define(node)

    def replace(self, lost: str) -> None:
        """Replace a lost node, as docs/operating.md says."""
        new = f"n{int(self.nodes[-1][1:]) + 1}"
        self.processes.stop(lost)
        self.nodes.remove(lost)
        del self.processes.programs[lost]
        self.fencepost("member", "remove", lost, "--yes")
        self.add(new, like=self.nodes[0])
        self.nodes.append(new)

    def add(self, node: str, like: str) -> None:
        (self.folder / f"{node}.toml").unlink(missing_ok=True)
        self.fencepost("member", "config", node, self.address(node), f"--like={like}.toml", f"--out={node}.toml")
        self._define(node)
        self.start(node)
        self.fencepost("member", "add", node, self.address(node))

    def define_drill(self) -> None:
        self._init(f"n1={self.address('drill')}", out="drill")
        self.processes.programs["drill"] = ["fencepost", "node", "start", "--config", "drill/n1.toml"]

    def _init(self, nodes: str, out: str) -> None:
        options = ["--cluster-id=shop", f"--nodes={nodes}", f"--definitions={self.definitions}", f"--out={out}"]
        self.fencepost("cluster", "init", *options)

    def _define(self, node: str) -> None:
        self.processes.programs[node] = ["fencepost", "node", "start", "--config", f"{node}.toml"]
