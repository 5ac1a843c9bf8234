"""Follows deploy/README.md without a container engine: each node gets a network namespace and its mounted files."""

import itertools
import json
import os
import re
import shlex
import shutil
import ssl
import sys
from contextlib import ExitStack
from pathlib import Path
from subprocess import PIPE
from typing import NamedTuple

import httpx
import pytest

from ..cli.running import environment
from ..end_to_end.support import LEDGER
from ..own_network import in_own_network
from ..processes import run_process, start_process, started
from ..waiting import eventually
from .files import DEPLOY, JOIN_NETWORK, UNIT, documents, tool

pytestmark = pytest.mark.endure

WITH_HOSTS = ("unshare", "--mount", "sh", "-ec", 'mount --bind hosts /etc/hosts; exec "$@"', "sh")
ASKING_KUBECTL = 'exec 3>&1; kubectl() { shift 2; echo "$@" >&3; read status || exit 2; cat output; return $status; }\n'
"""Passes its arguments to the test, and takes its output and status from there."""


class Host(NamedTuple):
    name: str
    command: list
    variables: dict
    files: dict
    probes: tuple = ()
    health_check: tuple = ()
    init: tuple = ()


def entry_point():
    return json.loads(re.search(r"^ENTRYPOINT (.*)", (DEPLOY / "Containerfile").read_text(), re.MULTILINE)[1])


def expand(line):
    return tool("bash", "-c", f"echo {line}").split()


def init_command(steps, node):
    return ("fencepost", *re.search(r"node init [^;\n]*", steps)[0].replace("$n", node).split())


def systemd(steps):
    for node in ("n1", "n2", "n3"):
        unit = UNIT.read_text().replace("%i", node).replace("/opt/fencepost", sys.prefix)
        installs = re.findall(r"^install .* -t (\S+) (.*)", steps.replace("n1", node), re.MULTILINE)
        files = {f"{folder}/{Path(file).name}": file for folder, names in installs for file in expand(names)}
        init = init_command(steps.replace("n1", node), node)
        variables = dict(re.findall(r"^Environment=(\w+)=(.*)", unit, re.MULTILINE))
        yield Host(node, shlex.split(re.search(r"ExecStart=(.*)", unit)[1]), variables, files, init=init)


def compose(steps):
    for name, service in documents("compose.yaml")[0]["services"].items():
        if "profiles" not in service:
            files = {each.split(":")[1]: each.split(":")[0] for each in service["volumes"] if each.startswith(".")}
            check = service["healthcheck"]["test"][1:]
            command, init = entry_point() + service["command"], init_command(steps, name)
            yield Host(name, command, service["environment"], files, health_check=check, init=init)


def kubernetes(steps):
    stateful_set = documents("kubernetes/fencepost.yaml")[-1]
    metadata, spec = stateful_set["metadata"], stateful_set["spec"]
    (container,) = spec["template"]["spec"]["containers"]
    mount = next(each["mountPath"] for each in container["volumeMounts"] if each["name"] == "config")
    files = {f"{mount}/{Path(file).name}": file for file in expand(" ".join(re.findall(r"--from-file=(\S+)", steps)))}
    ports = {each["name"]: each["containerPort"] for each in container["ports"]}
    probes = [container[key]["httpGet"] for key in ("startupProbe", "livenessProbe", "readinessProbe")]
    urls = [f"{each['scheme']}://{{}}:{ports[each['port']]}{each['path']}" for each in probes]
    for number in range(spec["replicas"]):
        pod = f"{metadata['name']}-{number}"
        own = json.loads(json.dumps(container).replace("$(POD)", pod))
        variables = {each["name"]: each.get("value", pod) for each in own["env"]}
        name = f"{pod}.{spec['serviceName']}.{metadata['namespace']}.svc"
        yield Host(name, entry_point() + own["args"], variables, files, urls, init=init_command(steps, pod))


def start(host, number, env, stack, *, new=False):
    """Returns the process, and the command that runs the host's health check. A ``new`` node is initialised."""

    def rooted(text):
        return re.sub(r"/(etc|var/lib)/fencepost", rf"{Path.cwd()}/{host.name}\g<0>", text)

    Path(rooted("/var/lib/fencepost")).mkdir(parents=True, exist_ok=True)
    for target, source in host.files.items():
        assert Path(source).name not in ("ca.key", "admin.key")
        Path(rooted(target)).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(source, rooted(target))
    network = ("unshare", "--net", "sh", "-ec", JOIN_NETWORK.format(number=number, pid=os.getpid()), "sh")
    variables = env | {name: rooted(value) for name, value in host.variables.items()}
    if new:
        command = [*map(rooted, host.command), "--start-wait", "0s"]
        refused = run_process(command, env=variables, exits=None)
        assert (refused.returncode, "DIRECTORY_EMPTY" in refused.stderr) == (1, True), refused.stderr
    node = stack.enter_context(started([*WITH_HOSTS, *network, *map(rooted, host.command)], env=variables))
    if new:
        tool(*map(rooted, host.init), env=variables)
    return node, ["nsenter", "--target", str(node.pid), "--net", *map(rooted, host.health_check or ["true"])]


def start_again(host, number, env, stack):
    """Start a pod under a new address, as Kubernetes does."""
    Path("hosts").write_text(re.sub(rf"\S+(?= {host.name})", f"10.0.0.{number}", Path("hosts").read_text()))
    return start(host, number, env, stack)[0]


def replace_lost_volume(section, hosts, nodes, env, stack):
    """Follow the README's steps for replacing fencepost-1. ``kubectl`` is emulated with network namespaces."""
    prepare, restart, add = re.findall(r"```text\n(.*?)```", section, re.DOTALL)
    healthy, lost = hosts[:2]
    root = Path.cwd() / healthy.name
    (root / "tmp").mkdir()
    prepare = re.sub(r"/tmp/|/etc/fencepost", rf"{root}\g<0>", prepare)
    kubectl = f'kubectl() {{ shift 5; nsenter --target {nodes[0].pid} --net --mount "$@"; }}\n'
    definitions = kubectl + "".join(re.findall(r"^\w+(?:\(\)|=).*\n", prepare, re.MULTILINE))

    def lose_volume(node, host, number):
        node.kill()
        node.wait()
        shutil.rmtree(host.name)
        return start_again(host, number, env, stack)

    empty = lose_volume(nodes[1], lost, 4)
    tool("bash", "-ec", kubectl + prepare, env=env)
    keys = " ".join(f"/etc/fencepost/{each}" for each in re.findall(r"--from-file=(\S+)", restart))
    files = dict(each.split("=") for each in tool("bash", "-ec", f"{definitions}echo {keys}").split())
    assert files.keys() < lost.files.keys()
    hosts[:] = [host._replace(files=host.files | files) for host in hosts]
    for host in hosts[0], hosts[2]:  # Kubernetes updates the secret in the running pods.
        for target, source in files.items():
            shutil.copy(source, f"{host.name}{target}")
    nodes[1] = lose_volume(empty, hosts[1], 5)
    assert "fencepost-0 fencepost-1b fencepost-2" in tool("bash", "-ec", definitions + add, env=env)


def roll_out(section, hosts, nodes, env, stack, is_ready):
    """Run the README's loop while fencepost-2 is down. This function does the work of ``kubectl``."""
    [block] = re.findall(r"```text\n(.*?)```", section, re.DOTALL)
    functions, in_order = block.rstrip().rsplit("\n", 1)
    numbers, deleted = itertools.count(6), []

    def kubectl(verb, *words):
        index = int(re.search(r"fencepost-(\d)", " ".join(words))[1])
        if verb == "exec":
            command = [each.replace("/etc/", f"{Path.cwd()}/{hosts[index].name}/etc/") for each in words[2:]]
            enter = "nsenter", "--target", str(nodes[index].pid), "--net", "--mount"
            with open("output", "w") as output:
                return run_process([*enter, *command], env=env, stdout=output, exits=None).returncode
        if verb == "delete":
            others = {0, 1, 2} - {index}
            assert all(nodes[each].poll() is None and is_ready(hosts[each]) for each in others), "the majority is gone"
            deleted.append(index)
            nodes[index].terminate()
            nodes[index].wait()
            nodes[index] = start_again(hosts[index], next(numbers), env, stack)
        else:
            assert verb == "wait"
            eventually(lambda: is_ready(hosts[index]), within_s=60, what="the pod")
        Path("output").write_text("")
        return 0

    def run(line):
        """Returns the loop's status, and the calls of ``kubectl`` that failed."""
        failed = []
        script = f"{ASKING_KUBECTL}{functions}\n{line} >&2"
        with start_process(["bash", "-c", script], stdin=PIPE, stdout=PIPE, text=True) as shell:
            for request in shell.stdout:
                if status := kubectl(*request.split()):
                    failed.append((request.partition(" -- ")[2].partition(" --")[0], status))
                print(status, file=shell.stdin, flush=True)
        return shell.returncode, failed

    nodes[2].kill()
    nodes[2].wait()
    eventually(lambda: is_ready(hosts[0]) and is_ready(hosts[1]), within_s=60, what="the other pods")
    assert run(in_order) == (1, [("fencepost check quorum-critical fencepost-0", 8)])
    assert run(re.search(r"`(roll .*?)`", section)[1]) == (0, [])
    assert deleted == [2, 0, 1]


@pytest.mark.parametrize(("title", "read"), [("systemd", systemd), ("Compose", compose), ("Kubernetes", kubernetes)])
def test_the_deployment_forms_a_cluster_that_refuses_callers_without_credentials(
    request, tmp_path, monkeypatch, title, read
):
    if not in_own_network(request):
        return
    monkeypatch.chdir(tmp_path)
    env = environment() | {"PATH": f"{sys.prefix}/bin:{os.environ['PATH']}"}
    steps = (DEPLOY / "README.md").read_text().split(f"## {title}\n")[1].split("\n## ")[0].replace("\\\n", "")
    steps, _, lost_volume = steps.partition("### A pod whose volume is lost")
    steps, _, rollout = steps.partition("### Roll out a change")
    Path("resources.toml").write_text(LEDGER.replace("ledger.db", str(tmp_path / "ledger.db")))
    tool("bash", "-ec", "\n".join(re.findall(r"^fencepost .*", steps, re.MULTILINE)), env=env)
    hosts = {f"10.0.0.{number}": host for number, host in enumerate(read(steps), 1)}
    Path("hosts").write_text("".join(f"{address} {host.name}\n" for address, host in hosts.items()))
    tool("sh", "-ec", "ip link add switch up type bridge; ip address add 10.0.0.254/24 dev switch")

    def client(*identity):
        context = ssl.create_default_context(cafile="cluster/tls/ca.crt")
        context.check_hostname = False
        if identity:
            context.load_cert_chain(*identity)
        transport = httpx.HTTPTransport(verify=context, retries=6)
        return stack.enter_context(httpx.Client(transport=transport, timeout=60))

    def is_ready(host):
        address = re.search(rf"\S+(?= {host.name})", Path("hosts").read_text())[0]
        return stranger.get(f"https://{address}:7201/readyz").is_success

    with ExitStack() as stack:
        started = [start(host, number, env, stack, new=True) for number, host in enumerate(hosts.values(), 1)]
        nodes, checks = zip(*started, strict=True)
        stranger, admin = client(), client("cluster/tls/admin.crt", "cluster/tls/admin.key")
        for (address, host), check in zip(hosts.items(), checks, strict=True):
            base = f"https://{address}:7201"
            for url in [f"{base}/readyz", *(probe.format(address) for probe in host.probes)]:
                eventually(lambda url=url: stranger.get(url).is_success, within_s=60, what=url)
            tool(*check, env=env)
            assert stranger.get(f"{base}/v1/cluster").status_code == 401
            assert admin.get(f"{base}/v1/commands").status_code == 200  # A follower must reach the leader to answer.
            assert list(Path(host.name, "var/lib/fencepost").glob("*/identity"))
        if title == "Kubernetes":
            pods, nodes = list(hosts.values()), list(nodes)
            replace_lost_volume(lost_volume, pods, nodes, env, stack)
            eventually(lambda: is_ready(pods[1]), within_s=60, what="the pod")
            roll_out(rollout, pods, nodes, env, stack, is_ready)
        submit = ("fencepost", "submit", "ledger", "credit", '{"cents": 1}', "--context", "cluster/fencepost.toml")
        assert "succeeded" in tool(*WITH_HOSTS, *submit, env=env)


def test_the_kubernetes_objects_match_the_schema():
    tool(f"{sys.prefix}/bin/kubernetes-validate", "--strict", DEPLOY / "kubernetes/fencepost.yaml")


def test_kubernetes_restarts_no_pod_by_itself():
    assert documents("kubernetes/fencepost.yaml")[-1]["spec"]["updateStrategy"]["type"] == "OnDelete"


def test_compose_accepts_its_file():
    if tool("docker-compose", "version", "--short").startswith("1."):
        pytest.skip("needs Compose 2")
    tool("docker-compose", "--file", DEPLOY / "compose.yaml", "config", env=os.environ | {"HOST_UID": "1000"})
