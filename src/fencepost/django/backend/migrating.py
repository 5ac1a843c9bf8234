"""Does what ``manage.py migrate`` does, but up to named migrations of several applications, and only forwards."""

from collections.abc import Callable, Sequence
from importlib import import_module
from typing import Any

from django.apps import apps
from django.core.management.sql import emit_post_migrate_signal, emit_pre_migrate_signal
from django.db.migrations.executor import MigrationExecutor
from django.db.migrations.loader import MigrationLoader
from django.utils.module_loading import module_has_submodule

from ...base.errors import ConfigurationError
from ...machines.sqlite.statements import fingerprint


def migration(names: Sequence[str], removed: Sequence[str]) -> Callable[[Any, object], None]:
    def migrate(connection: Any, context: object) -> None:
        for app in apps.get_app_configs():
            if module_has_submodule(app.module, "management"):  # The module may connect signal receivers.
                import_module(".management", app.name)
        executor = MigrationExecutor(connection)
        executor.loader.check_consistent_history(connection)
        targets = [key for key in _keys(executor.loader, names) if key not in executor.loader.applied_migrations]
        plan = [(each, False) for each, backwards in executor.migration_plan(targets) if not backwards]
        state = executor._create_project_state(with_applied_migrations=True)
        emit_pre_migrate_signal(0, False, connection.alias, apps=state.apps, plan=plan)
        state = executor.migrate(targets, plan=plan, state=state.clone())
        state.clear_delayed_apps_cache()
        emit_post_migrate_signal(0, False, connection.alias, apps=state.apps, plan=plan)

    if names or not removed:
        _keys(MigrationLoader(None), names or ["without a name"])
    vars(migrate)["_fingerprint"] = fingerprint(repr(sorted([*names, *removed])))
    return migrate


def _keys(loader: Any, names: Sequence[str]) -> list[tuple[str, str]]:
    """The loader's keys for these migration names.

    The loader has either a squashed migration or the migrations that it replaces, so a name of either kind is accepted.
    """
    known = {old: new for new, each in loader.replacements.items() for old in each.replaces}
    known |= {new: each.replaces[-1] for new, each in loader.replacements.items()}
    known |= {key: key for key in loader.graph.nodes}
    by_name = {".".join(name): key for name, key in known.items()}
    if unknown := [name for name in names if name not in by_name]:
        latest = [".".join(key) for key in loader.graph.leaf_nodes()]
        remedy = f"the latest ones are {latest}; if it has run and was deleted, move its name to removed=[...]"
        raise ConfigurationError(f"Django has no migration {unknown[0]}", next_step=remedy)
    return [by_name[name] for name in names]
