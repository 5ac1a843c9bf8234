"""A real database is imported, changed through the ORM while its nodes are killed, and exported."""

import asyncio
import json
import random
import shutil
import sys
from asyncio.subprocess import PIPE
from functools import partial
from itertools import count

import pytest
from sqlalchemy import create_engine, event
from sqlalchemy.exc import IntegrityError
from sqlalchemy.orm import Session

from fencepost.server.config.cluster_files import client_address
from fencepost.testing.cluster.local import free_peer_addresses

from ...end_to_end.support import fencepost
from ...processes import kill_async, start_process_async
from ...waiting import eventually_async
from ..running import environment
from . import music_shop
from .support import contents

pytestmark = pytest.mark.endure
ROUNDS, COMMANDS_BETWEEN_KILLS = 8, 40
KINDS = ("sell", "sell", "list", "reprice", "refund", "withdraw")


class Shops:
    def __init__(self, folder):
        self.folder, self.peers, self.running = folder, free_peer_addresses(["n1", "n2", "n3"]), {}

    async def start(self, name: str) -> None:
        peers = dict(self.peers)
        settings = {"cluster_id": "shop", "node_id": name, "data_dir": name, "peer": peers.pop(name), "peers": peers}
        settings |= {"client": client_address(self.peers[name]), "bootstrap": False}
        settings |= {"snapshot_entries": 50, "retained_entries": 5}  # A node that was down then needs a copy.
        with (self.folder / f"{name}.log").open("ab") as log:
            words = sys.executable, music_shop.__file__, json.dumps(settings)
            options = {"cwd": self.folder, "env": environment(), "stdin": PIPE, "stdout": PIPE, "stderr": log}
            process = self.running[name] = await start_process_async(words, **options)
        assert await process.stdout.readline()

    async def kill(self, *names: str) -> None:
        for process in [self.running.pop(name) for name in names]:
            await kill_async(process)

    def send(self, name: str, *request):
        self.running[name].stdin.write(json.dumps(request).encode() + b"\n")

    async def ask(self, name: str, *request):
        self.send(name, *request)
        return json.loads(await self.running[name].stdout.readline())

    async def cli(self, *words: str):
        endpoints = ",".join(map(client_address, self.peers.values()))
        ran = await fencepost(*words, "--endpoints", endpoints, "-o", "json", cwd=self.folder)
        assert ran.code == 0, ran.stderr
        return ran.document()


def has_changed(path, mtime_ns: int) -> bool:
    return not path.exists() or path.stat().st_mtime_ns != mtime_ns


def on_a_plain_file(path, commands) -> list:
    engine, answers = create_engine(f"sqlite:///{path}"), []
    event.listen(engine, "connect", lambda db, _: db.executescript("PRAGMA foreign_keys = ON; PRAGMA synchronous = 0"))
    for command in commands:
        try:
            with Session(engine) as session, session.begin():
                answer = music_shop.change(session, None, command)
        except IntegrityError:
            answer = "rejected"
        answers.append(answer)
    engine.dispose()
    return answers


async def test_the_export_equals_the_same_changes_on_a_plain_file(tmp_path, data_folder):
    original, shops, rng = data_folder / "chinook.sqlite", Shops(tmp_path), random.Random(1)
    before, commands, answers, ids = original.read_bytes(), [], [], map(str, count())
    nodes = ",".join(f"{name}={peer}" for name, peer in shops.peers.items())

    def request():
        commands.append((rng.choice(KINDS), rng.randrange(10_000)))
        return next(ids), commands[-1]

    try:
        for name in shops.peers:
            options = "--cluster-id", "shop", "--node", name, "--nodes", nodes, "--schema", "schema.sql"
            found = await shops.cli("machine", "import", str(original), name, *options, "--pragma", "foreign_keys=on")
            assert found["findings"] == []
            await shops.start(name)
        for turn in range(ROUNDS):
            for name in shops.peers:  # Each node has caught up.
                answers.append(await shops.ask(name, *request()))
            leader = (await shops.cli("status"))["leader"]["node"]
            victims = [[leader], [rng.choice(sorted(shops.peers))], [leader], list(shops.peers)][turn % 4]
            # The kill comes when the node writes to its file, with a command in flight. That is retried under its id.
            wal = tmp_path / f"{victims[0]}.db-wal"
            written = wal.stat().st_mtime_ns
            shops.send(victims[0], *(unanswered := request()))
            await eventually_async(partial(has_changed, wal, written), interval_s=0)
            await shops.kill(*victims)
            await asyncio.gather(*map(shops.start, victims[1:]))
            answers.append(await shops.ask(rng.choice(sorted(shops.running)), *unanswered))
            for number in range(COMMANDS_BETWEEN_KILLS):
                if number == COMMANDS_BETWEEN_KILLS * 3 // 4:
                    await shops.start(victims[0])
                answers.append(await shops.ask(rng.choice(sorted(shops.running)), *request()))
        for name, peer in shops.peers.items():
            await shops.cli("machine", "export", f"{name}.export", "--from", client_address(peer))
        findings = (await shops.cli("machine", "status"))["findings"]
    finally:
        await shops.kill(*shops.running)

    shutil.copyfile(original, plain := tmp_path / "plain.db")
    assert answers == on_a_plain_file(plain, commands)
    assert 0 < answers.count("rejected") < len(answers) / 2
    expected = contents(plain)
    assert expected != contents(original)
    for name in shops.peers:
        assert contents(tmp_path / f"{name}.export") == expected
    assert not any(findings.values())
    assert original.read_bytes() == before
