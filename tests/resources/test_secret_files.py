"""Secrets from files, and the shared file of definitions, as the configuration reads them."""

import os

import pytest

from fencepost.base.errors import ConfigurationError
from fencepost.resources.common.secret_files import SecretFile, file_contents, read_secret
from fencepost.server.config.definitions import make_resources, make_sources
from fencepost.server.config.file import load
from fencepost.server.config.settings import definitions_digest

NODE = '[cluster]\nid = "c"\n[node]\nid = "n1"\ndata_dir = "n1"\npeer = "127.0.0.1:1"\nclient = "127.0.0.1:2"\n'
HTTP = '[resources.r]\nkind = "http"\nguarantee = "keyed"\neffects.e.path = "/e"\n'
S3 = '[resources.r]\nkind = "s3"\nbucket = "b"\neffects.e.steps = [["append", "a", "{payload}"]]\n'
SECRETS = {
    "postgres": ('[resources.r]\nkind = "postgres"\neffects.e.sql = "SELECT 1"\n', {"url": "postgresql://u:p@h/d"}),
    "redis": ('[resources.r]\nkind = "redis"\neffects.e.commands = [["INCR", "a"]]\n', {"url": "redis://:p@h"}),
    "nats": ('[resources.r]\nkind = "nats"\nstream = "S"\neffects.e.subject = "s"\n', {"url": "nats://p@h"}),
    "http": (HTTP, {"url": "https://h/p", "authorization": "Bearer p", "forward_proxy": "http://u:p@h:1"}),
    "s3": (S3, {"access_key": "a", "secret_key": "s", "session_token": "t"}),
    "source": ('[sources.r]\nkind = "postgres"\n', {"url": "postgresql://u:p@h/d"}),
}


def read(folder, text):
    (folder / "n1.toml").write_text(NODE + text)
    return load(folder / "n1.toml", environment={})


@pytest.mark.parametrize(("table", "secrets"), SECRETS.values(), ids=SECRETS)
def test_every_secret_can_come_from_a_file(tmp_path, table, secrets):
    for name, value in secrets.items():
        (tmp_path / name).write_text(value + "\n")
    found = read(tmp_path, table + "".join(f'{name}_file = "{name}"\n' for name in secrets))
    assert list(make_resources(found, {}) | make_sources(found, {})) == ["r"]
    assert sorted(file_contents({**found.resources, **found.sources})) == sorted(secrets.values())
    from_variables = read(tmp_path, table + "".join(f'{name}_env = "X"\n' for name in secrets))
    assert definitions_digest(found) == definitions_digest(from_variables)
    for name, value in secrets.items():
        (tmp_path / name).unlink()
        with pytest.raises(ConfigurationError, match=f"cannot read the file .*{name}: No such file"):
            make_resources(found, {}) | make_sources(found, {})
        (tmp_path / name).write_text(value)


@pytest.mark.parametrize(("other", "says"), [("url", "url or url_file"), ("url_env", "url_env or url_file")])
def test_a_secret_cannot_be_given_in_two_ways(tmp_path, other, says):
    with pytest.raises(ConfigurationError) as caught:
        read(tmp_path, HTTP + f'url_file = "f"\n{other} = "{"https://h" if other == "url" else "X"}"\n')
    assert [line.rpartition(": ")[2] for line in caught.value.tried] == [f"set either {says}, not both"]


def test_a_pipe_or_a_huge_file_is_refused_at_once(tmp_path):
    os.mkfifo(tmp_path / "pipe")
    (tmp_path / "huge").write_bytes(b"x" * 70_000)
    for name, says in {"pipe": "not a regular file", "huge": "larger than"}.items():
        with pytest.raises(ValueError, match=says):
            read_secret({}, SecretFile(tmp_path / name))


def test_paths_in_shared_definitions_are_relative_to_that_file_and_duplicate_names_are_refused(tmp_path):
    (tmp_path / "shared").mkdir()
    (tmp_path / "shared" / "all.toml").write_text(HTTP + 'url_file = "url"\n')
    shared = 'definitions = "shared/all.toml"\n'
    assert read(tmp_path, shared).resources["r"].url_env == str(tmp_path / "shared" / "url")
    with pytest.raises(ConfigurationError) as caught:
        read(tmp_path, shared + S3)
    assert caught.value.tried == (f"{tmp_path}/n1.toml:9: resources.r: also defined in {tmp_path}/shared/all.toml:1",)
