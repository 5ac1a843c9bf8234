"""Reads a node's log and newest snapshot. This changes no state machine, so it may run on any thread."""

from contextlib import ExitStack
from typing import NamedTuple

from ..base.logs import get_logger
from ..leases.state.machine import CoordinationMachine
from ..machines.hosts.missing import NoApplication
from ..machines.shared_log import staging_of, state_machines
from ..machines.verdicts.standing import StandingFile
from ..outbox.state.machine import OutboxMachine
from ..raft.node.apply.machines import Applier, PreparedState
from ..storage.log.recovery import Recovered, Window
from ..storage.log.store import FileLogStore
from ..storage.snapshots.store import FileSnapshotStore, admit_all, check_log_follows
from .history import refuse_second_cluster
from .ports import Ports, Settings

_LOG = get_logger("fencepost")


class Loaded(NamedTuple):
    snapshot_store: FileSnapshotStore
    log_store: FileLogStore
    recovered: Recovered
    outbox: OutboxMachine
    leases: CoordinationMachine
    applier: Applier
    prepared: PreparedState
    """The state in the newest snapshot, if there is one. ``applier`` has yet to adopt it."""


def load(ports: Ports, settings: Settings, undo: ExitStack | None = None) -> Loaded:
    """Raises the storage errors of recovery, :class:`ClusterExists`, and what the application's ``prepare`` raises.

    Closing ``undo`` closes the log again.
    """
    directory, options = ports.directory, settings.options
    refuse_second_cluster(directory)
    if staging := staging_of(ports.machine):
        StandingFile(directory, keeps_files=staging.keeps_files).require_owner(is_log=staging.applier.program.is_ours)
        staging.applier.program.require(directory.identity.machine_version, f"the log in {directory.path}")
    admit = staging.host.admit if staging else admit_all
    snapshot_store = FileSnapshotStore.open(directory, kept=settings.snapshots_kept, admit=admit)
    snapshot = snapshot_store.newest()
    with ports.while_loading():
        log_store, recovered = FileLogStore.open(
            directory,
            segment_bytes=settings.segment_bytes,
            low_bytes=settings.low_bytes,
            now_ns=ports.clock.monotonic_ns,
            window=Window(options.window_entries, options.window_bytes),
            state_space=staging.host.state_space if staging else None,
        )
    if undo is not None:
        undo.callback(log_store.close)
    check_log_follows(directory.snapshots_path, snapshot, recovered)
    _LOG.info(
        "log_recovered",
        last_index=recovered.last_index,
        in_memory=len(recovered.entries),
        term=recovered.hard_state.term,
        torn_bytes=recovered.torn_bytes,
        snapshot=0 if snapshot is None else snapshot.last_index,
        boot=directory.boot,
    )
    outbox, leases = OutboxMachine(), CoordinationMachine()
    applier = ports.applier(state_machines(outbox, NoApplication() if ports.machine is None else ports.machine, leases))
    prepared = PreparedState({})
    if snapshot is not None:
        with ports.while_loading():
            prepared = applier.prepare(snapshot_store.contents(snapshot))
    return Loaded(snapshot_store, log_store, recovered, outbox, leases, applier, prepared)
