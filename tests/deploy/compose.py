"""A stand-in for the few commands of `docker compose` that deploy/README.md uses. buildah runs the containers.

Each container has its own network and process namespaces, and the user, mounts and variables of ./compose.yaml.
"""

import argparse
import json
import os
import shlex
import subprocess
from pathlib import Path

import yaml

from ..processes import run_process, started
from ..waiting import eventually
from .files import JOIN_NETWORK, tool


class Compose:
    def __init__(self, buildah, uid, stack, more_volumes=()):
        self.buildah, self.uid, self.stack, self.more_volumes = buildah, uid, stack, more_volumes
        self.nodes = {}
        self.started = 0
        image = self.services["cli"]["image"]
        self.container = tool(*buildah, "from", "--pull-never", image).strip()
        self.root = Path(tool(*buildah, "mount", self.container).strip())
        self.entry_point = json.loads(tool(*buildah, "inspect", self.container))["OCIv1"]["config"]["Entrypoint"]
        Path("hosts").write_text("127.0.0.1 localhost\n")
        tool("sh", "-ec", "ip link add switch up type bridge")

    @property
    def services(self):
        return yaml.safe_load(Path("compose.yaml").read_text())["services"]

    def __call__(self, line):
        """Carry out what follows `docker compose` on a line."""
        verb, *words = shlex.split(line)
        names = [word for word in words if not word.startswith("-")]
        if verb == "run":
            return tool(*self.one_off(words))
        if verb == "rm":
            return self.kill(*names)
        assert verb == "up"
        names = names or [name for name, service in self.services.items() if "profiles" not in service]
        for name in sorted(set(names) - self.nodes.keys()):
            self.start(name)
        for name in names if "--wait" in words else ():
            eventually(lambda name=name: self.is_healthy(name), within_s=120, what=f"the health check of {name}")
        return None

    def one_off(self, words):
        parser = argparse.ArgumentParser()
        parser.add_argument("--rm", action="store_true")
        parser.add_argument("--volume", action="append", default=[])
        parser.add_argument("--workdir")
        parser.add_argument("service")
        parser.add_argument("command", nargs=argparse.REMAINDER)
        given = parser.parse_args(words)
        return self._joined(self._inside(given.service, self.entry_point + given.command, given.volume, given.workdir))

    def start(self, name):
        command = self._joined(self._inside(name, self.entry_point + self.services[name]["command"]))
        others = [line for line in Path("hosts").read_text().splitlines(True) if line.split()[1] != name]
        Path("hosts").write_text("".join([*others, f"10.0.0.{self.started} {name}\n"]))
        self.nodes[name] = self.stack.enter_context(started(command, stdin=subprocess.DEVNULL))

    def kill(self, name):
        node = self.nodes.pop(name)
        node.kill()
        node.wait()

    def is_healthy(self, name):
        assert self.nodes[name].poll() is None, f"{name} has exited"
        form, *check = self.services[name]["healthcheck"]["test"]
        assert form == "CMD"
        command = ["nsenter", "--target", str(self.nodes[name].pid), "--net", *self._inside(name, check)]
        return run_process(command, exits=None).returncode == 0

    def _joined(self, command):
        self.started += 1
        script = JOIN_NETWORK.format(number=self.started, pid=os.getpid())
        return [
            "unshare",
            "--net",
            "sh",
            "-ec",
            script,
            "sh",
            "unshare",
            "--pid",
            "--mount-proc",
            "--kill-child",
            *command,
        ]

    def _inside(self, name, command, volumes=(), workdir=None):
        service = self.services[name]
        user, _, group = service["user"].rpartition(":")
        assert user.startswith("${HOST_UID")
        options = ["--isolation=chroot", "--no-hosts", f"--user={self.uid}:{group}"]
        options += [f"--env={key}={value}" for key, value in service.get("environment", {}).items()]
        options += [f"--cap-drop={each}" for each in service["cap_drop"]]
        if workdir := workdir or service.get("working_dir"):
            options.append(f"--workingdir={workdir}")
        for volume in (*service["volumes"], *volumes, *self.more_volumes, "./hosts:/etc/hosts:ro"):
            source, target = volume.split(":", 1)
            if "/" not in source and not Path(source).exists():  # A new named volume is a copy of the image's folder.
                tool("cp", "--archive", f"{self.root}{target}", source)
            options.append(f"--volume={Path(source).absolute()}:{target}")
        return [*self.buildah, "run", *options, self.container, "--", *command]
