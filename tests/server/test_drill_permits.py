"""A drill's permit for a resource that is no SQL database holds only at the address that was allowed."""

from functools import partial
from types import SimpleNamespace

import pytest

from fencepost.base.drills import DRILL_ORIGIN
from fencepost.base.errors import WrongState
from fencepost.outbox.capabilities import capabilities
from fencepost.raft.node.apply.counterparts import Counterpart
from fencepost.server.config.definitions import make_resources
from fencepost.server.drill.permits import Drill, Part, place_of

from .config_helpers import GOOD, read

pytestmark = pytest.mark.slow

SETTINGS = {
    "redis": 'url = "{}"\neffects.do.commands = [["INCR", "n"]]',
    "http": 'url = "{}"\nguarantee = "keyed"\neffects.do.path = "/do"',
    "nats": '{}\neffects.do.subject = "do"',
    "s3": '{}\neffects.do.steps = [["add", "n", "1"]]',
    "file": 'path = "{}"\neffects.do.steps = [["write", "n"]]',
}
MOVES = [
    ("redis", "redis://127.0.0.1:1/0", "redis://127.0.0.1:2/0"),
    ("redis", "redis://127.0.0.1:1/0", "redis://127.0.0.1:1/1"),
    ("redis", "unix:///redis.sock?db=0", "unix:///redis.sock?db=1"),
    ("http", "http://127.0.0.1:1/test", "http://127.0.0.1:1/live"),
    ("nats", 'url = "nats://127.0.0.1:1"\nstream = "A"', 'url = "nats://127.0.0.1:2"\nstream = "A"'),
    ("nats", 'url = "nats://127.0.0.1:1"\nstream = "A"', 'url = "nats://127.0.0.1:1"\nstream = "B"'),
    ("s3", 'bucket = "test"', 'bucket = "live"'),
    ("s3", 'bucket = "a"\nkey = "test"', 'bucket = "a"\nkey = "live"'),
    ("s3", 'bucket = "a"\nendpoint = "http://127.0.0.1:1"', 'bucket = "a"\nendpoint = "http://127.0.0.1:2"'),
    ("file", "test", "live"),
]


def resource_at(folder, kind, place):
    """Nothing opens it, so it connects nowhere."""
    text = f'{GOOD}[resources.target]\nkind = "{kind}"\n{SETTINGS[kind].format(place)}'
    return make_resources(read(folder, text), {"AWS_ACCESS_KEY_ID": "a", "AWS_SECRET_ACCESS_KEY": "b"})["target"]


@pytest.mark.parametrize(("kind", "allowed", "other"), MOVES)
async def test_permit_ends_if_the_name_leads_elsewhere(tmp_path, kind, allowed, other):
    at, part, records = partial(resource_at, tmp_path, kind), Part("resource", "target"), {}
    directory = SimpleNamespace(identity=SimpleNamespace(origin=DRILL_ORIGIN), incarnation=2)
    drill = Drill(directory, lambda: records, dict, dict)
    with pytest.raises(WrongState, match="may not use it yet"):
        await drill.admit("target", at(allowed))
    seen = await capabilities(at(allowed))._sight(watch=True)
    records[part.key] = Counterpart(history=place_of(seen), incarnation=2)
    await drill.admit("target", at(allowed))
    with pytest.raises(WrongState, match="another place"):
        await drill.admit("target", at(other))
