"""JupyterHub's models and revisions, for the harness. Release 1 has the new revisions, and release 2 the new models."""

import sys
from pathlib import Path

from jupyterhub import orm, roles

from fencepost import SqliteMachine, alembic_upgrade, with_session

REVISIONS = ("be8ecf03ddac", "afd65840b69e", "ff1860e38070", "f460b0348206")
STEPS = 4
"""A user is added, gets a token, starts a server, and then every second one is deleted."""


def create(path):
    with orm.new_session_factory(f"sqlite:///{path}")() as session:
        session.add_all([orm.OAuthClient(identifier="jupyterhub"), orm.Group(name="staff")])
        for role in roles.get_default_roles():
            roles.create_role(session, role)
        for step in range(3):
            change(session, None, ("old", step))
        session.commit()


def user_of(writer, step):
    return f"{writer}-{step // STEPS}"


def is_deleted(step):
    return step // STEPS % 2 == 1


@with_session
def change(session, context, proposal: tuple[str, int]) -> str | int | None:
    name, step = user_of(*proposal), proposal[1]
    user = orm.User.find(session, name)
    match step % STEPS:
        case 0:
            session.add(user := orm.User(name=name, groups=[orm.Group.find(session, "staff")]))
            roles.grant_role(session, user, "user")
            return user.cookie_id
        case 1:
            return user.new_api_token(expires_in=86400)
        case 2:
            session.add(spawner := orm.Spawner(user=user, name="", server=orm.Server(), state={"pid": step}))
            session.flush()
            return spawner.server.port
    if is_deleted(step):
        session.delete(user)
    return None


def machine(path, release, **options):
    # The last copy of JupyterHub on the module path is the newest.
    scripts = [folder for each in sys.path if (folder := Path(each, "jupyterhub", "alembic")).exists()][-1]
    migrations = [alembic_upgrade(scripts, revision) for revision in REVISIONS] if release else []
    return SqliteMachine(path, apply=change, migrations=migrations, **options)


def check(path, answers):
    """JupyterHub opens only a file that has its newest revision."""
    with orm.new_session_factory(f"sqlite:///{path}")() as session:
        names = {"old-0"}
        for writer, results in answers.items():
            for first in range(0, len(results), STEPS):
                cookie, *rest = results[first : first + STEPS]
                if len(rest) == 3 and is_deleted(first):
                    assert orm.APIToken.find(session, rest[0]) is None
                    continue
                user = orm.User.find(session, name := user_of(writer, first))
                names.add(name)
                assert user.cookie_id == cookie
                assert [each.name for each in (*user.groups, *user.roles)] == ["staff", "user"]
                assert user.api_tokens == [orm.APIToken.find(session, token) for token in rest[:1]]
                assert [each.server.port for each in user.orm_spawners.values()] == rest[1:2]
        assert {user.name for user in session.query(orm.User)} == names
