"""The JSON body of the manual's page on HTTP, on a node that runs as a process: tried first, and then sent."""

import csv
import json
from pathlib import Path

import pytest

from fencepost.api.resources import BindPayloads, Candidate
from fencepost.client.api import Client

from ..project.documents import blocks
from ..project.tree import ROOT
from ..servers.http_api import http_api, http_api_server
from .support import endpoints, fencepost, steady

__all__ = ["http_api", "http_api_server"]

pytestmark = [pytest.mark.slow, pytest.mark.servers]


async def test_the_manuals_json_body_takes_a_csv_row_and_is_tried_while_paused(make_cluster, http_api, tmp_path: Path):
    page = [block.text for block in blocks(ROOT / "docs/resources/http.md", ROOT)]
    start = next(at for at, text in enumerate(page) if "[resources.bank]" in text)
    definition, rows, body = page[start : start + 3]
    cluster = make_cluster(**steady(definition.replace("https://api.example.com/v1", http_api.url)))
    cluster.start()
    await cluster.all_ready()
    at = "--endpoints", endpoints(cluster)
    (row,) = csv.DictReader(rows.splitlines())
    candidates = [Candidate("pay-1", "", json.dumps(each).encode()) for each in (row, row | {"amount": "12,50"})]

    async with Client(endpoints(cluster).split(",")[::-1]) as client:
        assert (await fencepost("resource", "pause", "bank", *at)).code == 0
        answer = await client.ask(BindPayloads("bank", "pay", candidates))
        assert (await fencepost("resource", "resume", "bank", *at)).code == 0
    misfit = "'amount' is \"12,50\", and the effect needs a plain number such as -1250.5"
    assert (answer.misfits, answer.unchecked) == (["", misfit], "")
    assert http_api.rows("requests") == []

    (tmp_path / "rows.csv").write_text(rows)
    assert (await fencepost("submit", "bank", "pay", "--bulk", "@rows.csv", *at, cwd=tmp_path)).code == 0
    (call,) = map(json.loads, http_api.log_path.read_text().splitlines())
    assert call["payload"] == body.strip()
