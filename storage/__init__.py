"""Everything that a node keeps on disk.

* **The log** is a chain of segment files that hold checksummed records. ``FileLogStore`` writes it, and ``recovery``
  reads it back after a restart. Start with ``records``, which explains how corruption is told from a torn write.
* **Snapshots** replace the older part of the log. ``FileSnapshotStore`` keeps them, and the volumes that they share.
* **The data directory** belongs to one node. ``DataDirectory`` formats it, locks it and checks its identity.
* **Backups** are self-contained snapshot files, from which a new data directory can be restored. Forced recovery
  instead continues from one surviving node's directory.

File operations go through ``disk``, so that a simulated disk can inject crashes and errors.
"""
