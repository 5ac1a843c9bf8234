"""Everything that touches the disk: records, segments, the log store, identity and recovery.

==================  =========================================================================
``disk``            the narrow set of file operations; all others reach the disk through it
``failures``        operating-system errors and damage as fencepost errors
``statefiles``      small checksummed files that are replaced as a whole
``records``         how one record is framed, and how damage is told from a torn tail
``segments``        the files a log is made of
``spare``           the file that the next segment is made of, ready before it is needed
``reserve``         a file that is deleted when the disk is full
``room``            monitoring and freeing disk space
``chain``           the manifest that counts them; making a new one, deleting old ones
``standing``        a log's state, and which of its segments are needed
``progress``        how far a long recovery has come
``recovery``        from bytes back to entries, term and vote; only reads
``admission``       checks that each write follows the previous one
``tail``            the end of the chain, where it is written
``log_store``       :class:`~.log_store.FileLogStore`, the ``LogStore`` port on files
``snapshot_files``  the format of a snapshot file
``snapshots``       :class:`~.snapshots.FileSnapshotStore`, the ``SnapshotStore`` port on files
``volumes``         the files of finished commands that snapshots share
``intake``          storing a snapshot that arrives as a stream
``identity``        :class:`~.identity.DataDirectory`: who a directory belongs to, and its lock
``formatting``      formatting an empty directory
``reader``          reading a directory without locking it
``checking``        verifying a whole directory
``backup_files``    the format of a backup file
``backup_paths``    saving and opening backups at files, links and pipes
``restoring``       a new data directory from such a file
``forcing``         forced recovery of one node, in a new incarnation
==================  =========================================================================
"""
