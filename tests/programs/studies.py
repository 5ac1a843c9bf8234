"""Optuna's models, storage and revisions, for the harness. Release 1 has the new version and its revisions."""

import sqlite3
from contextlib import closing
from pathlib import Path

import optuna

from fencepost import SqliteMachine, alembic_upgrade, with_session

REVISIONS = ("v3.0.0.b", "v3.0.0.c", "v3.0.0.d", "v3.2.0.a")
TRIALS = 5
"""The number of trials in a study."""

optuna.logging.set_verbosity(optuna.logging.WARNING)


class Storage(optuna.storages.RDBStorage):
    """Optuna's storage, on the session of one proposal."""

    def __init__(self, session):
        self.scoped_session, self.engine, self.heartbeat_interval = lambda: session, session.bind.engine, None


def create(path):
    optuna.create_study(storage=f"sqlite:///{path}", study_name="old").optimize(objective, n_trials=TRIALS)
    # The newest revision only adds an index. The three before it rebuild tables in batch mode, and can run again.
    with closing(sqlite3.connect(path)) as db, db:
        db.execute("UPDATE alembic_version SET version_num = 'v3.0.0.a'")


def objective(trial):
    x = trial.suggest_float("x", -10, 10)
    trial.report(abs(x), step=0)
    trial.set_user_attr("sign", x > 0)
    return x * x


def study_of(writer, step):
    return f"{writer}-{step // TRIALS}"


@with_session
def run_trial(session, context, proposal: tuple[str, int]) -> tuple[float, float]:
    """The sampler has no seed, and Optuna reads the clock."""
    storage, sampler, name = Storage(session), optuna.samplers.RandomSampler(), study_of(*proposal)
    study = optuna.create_study(storage=storage, sampler=sampler, study_name=name, load_if_exists=True)
    trial = study.ask()
    storage.record_heartbeat(trial._trial_id)
    done = study.tell(trial, objective(trial))
    return done.params["x"], done.value


def machine(path, release, **options):
    scripts = Path(optuna.__file__).parent / "storages" / "_rdb" / "alembic"
    migrations = [alembic_upgrade(scripts, revision) for revision in REVISIONS] if release else []
    return SqliteMachine(path, apply=run_trial, migrations=migrations, **options)


def check(path, answers):
    """Optuna opens only a file that has its newest revision."""
    storage = optuna.storages.RDBStorage(f"sqlite:///{path}")
    found = {each.study_name: storage.get_all_trials(each._study_id) for each in storage.get_all_studies()}
    assert len(found.pop("old")) == TRIALS
    expected = {}
    for writer, results in answers.items():
        for step, (x, value) in enumerate(results):
            expected.setdefault(study_of(writer, step), []).append(({"x": x}, value, {0: abs(x)}, {"sign": x > 0}))
    assert expected == {
        name: [(each.params, each.value, each.intermediate_values, each.user_attrs) for each in trials]
        for name, trials in found.items()
    }
