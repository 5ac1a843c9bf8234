"""Three machines as network namespaces, each with a host name, Debian's hosts file and the firewall of the manual.

The calling process is the operator's machine. It must be in a namespace of its own (``in_own_network``).
"""

import os
import subprocess
from contextlib import AsyncExitStack

from ..cli.running import environment
from ..processes import start_process_async

HOSTS = {"n1": "alpha", "n2": "beta", "n3": "gamma"}
ADDRESSES = {"n1": "10.77.0.1", "n2": "10.77.0.2", "n3": "10.77.0.3"}
OPERATOR = "10.77.0.100"
PEER_PORT, CLIENT_PORT, HTTP_PORT = 7001, 7101, 7201

FIREWALL = """
table inet manual {{
    chain input {{
        type filter hook input priority 0; policy drop;
        ct state established,related accept
        ip saddr {{ {others} }} tcp dport {peer} accept
        ip saddr {operator} tcp dport {{ {client}, {http} }} accept
    }}
}}
"""
"""The table of ports in docs/deploy.md, and nothing else: not even a machine's connections to itself."""
_BOOT = 'mount --bind "$0" /etc/hosts; echo; exec cat'


class Machines(AsyncExitStack):
    def __init__(self, folder):
        super().__init__()
        self.folder = folder
        self.environment = environment(PATH=f"{os.environ['PATH']}:/usr/sbin:/sbin")
        self._holders = {}

    async def boot(self):
        await self.run(None, "sh", "-ec", f"ip link add lan type bridge; ip addr add {OPERATOR}/24 dev lan")
        await self.run(None, "ip", "link", "set", "lan", "up")
        await self._hold("operator")
        for node, address in ADDRESSES.items():
            pid = await self._hold(node, "--net", "--uts")
            cable = f"ip link add {node} type veth peer name eth0 netns {pid}; ip link set {node} master lan up"
            await self.run(None, "sh", "-ec", cable)
            setup = f"ip link set lo up; ip addr add {address}/24 dev eth0; ip link set eth0 up; hostname {HOSTS[node]}"
            others = ", ".join(each for each in ADDRESSES.values() if each != address)
            ports = {"peer": PEER_PORT, "client": CLIENT_PORT, "http": HTTP_PORT}
            (self.folder / f"{node}.nft").write_text(FIREWALL.format(others=others, operator=OPERATOR, **ports))
            await self.run(node, "sh", "-ec", f"{setup}; nft -f {node}.nft")

    async def _hold(self, name, *namespaces):
        """Start a process that keeps a machine's namespaces until its input ends."""
        lines = [f"{'127.0.1.1' if node == name else ADDRESSES[node]} {host}\n" for node, host in HOSTS.items()]
        (hosts := self.folder / f"{name}.hosts").write_text("127.0.0.1 localhost\n" + "".join(lines))
        holder = await self.start(None, "unshare", "--mount", *namespaces, "sh", "-ec", _BOOT, hosts)
        assert await holder.stdout.readline()
        self._holders[name] = holder.pid
        return holder.pid

    async def start(self, machine, *command, stderr=None):
        """Start a program on a node's machine, on ``operator``, or with None in the namespaces of this process."""
        if machine is not None:
            own = () if machine == "operator" else ("--net", "--uts")
            command = (
                "nsenter",
                f"--target={self._holders[machine]}",
                "--mount",
                *own,
                f"--wd={self.folder}",
                *command,
            )
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": stderr}
        process = await start_process_async(command, cwd=self.folder, env=self.environment, **pipes)
        self.push_async_callback(end, process)
        return process

    async def run(self, machine, *command, exits=0):
        """The output of a program that must end with the status ``exits``."""
        process = await self.start(machine, *command, stderr=subprocess.STDOUT)
        output = (await process.communicate())[0].decode()
        assert exits in (None, process.returncode), output
        return output


async def end(process):
    if process.returncode is None:
        process.kill()
    await process.wait()
    process.stdin.close()
