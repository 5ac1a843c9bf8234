"""The feature levels at which the rules for stored entries and snapshots change, and what the newest level adds.

Code compares a level only with these names. Those up to ``FLOOR_LEVEL`` serve the replay of stored data.
``raft/core/level.py`` explains feature levels. A released number never changes, because stored logs are applied
according to it.
"""

FIRST_LEVEL = 1
"""The level of a log or a data directory that records none."""

# -- level 2 ---------------------------------------------------------------------------------------

CLUSTER_ENTRIES_LEVEL = 2
"""The log holds entries about the cluster itself, such as the one that raises its level."""
SCOPES_LEVEL = 2
ARCHIVE_LEVEL = 2
"""Compact command records, and the archive of finished commands on disk."""

# -- level 3 ---------------------------------------------------------------------------------------

FOLLOW_UPS_LEVEL = 3
REVIVAL_LEVEL = 3
"""A failed command can be redriven."""
PURGE_LEVEL = 3
"""Forgotten commands are erased from the archive's files."""
UUID_VARIANT_LEVEL = 3
"""Only an id with the variant bits of a UUID can be refused for the age of its timestamp."""
FENCED_TERMS_LEVEL = 3
"""The state remembers the last term in which each resource was activated as fenced."""
ADDITIONS_LEVEL = 3
"""A snapshot of the outbox has the chunk ``Additions``, to which later levels add fields."""

# -- level 4 ---------------------------------------------------------------------------------------

DOUBT_LEVEL = 4
"""One rule decides whether a command may have been applied, and each attempt is judged by the guarantee under which it
was made. ``outbox/state/earlier_levels.py`` has the rules of lower levels.
"""
LINKED_FOLLOW_UPS_LEVEL = 4
"""The follow-ups of one command are linked, so that they keep their order when they are redriven."""
SCHEDULED_IDS_LEVEL = 4
"""The timestamp in an id is compared with the time at which its command finished, and not with its submission."""

# -- level 5 ---------------------------------------------------------------------------------------

INSTANCES_LEVEL = 5
"""The log records the members' data directories."""
IN_LANE_LEVEL = 5
"""``on_end_in_lane`` runs the follow-ups of one lane in order."""
AMENDMENT_LEVEL = 5
"""A dead or failed command records a request to cancel it, and a resolved result can be corrected."""
OMITTED_RESULT_LEVEL = 5
"""A follow-up names a result that was too large to be stored."""

# -- level 6 ---------------------------------------------------------------------------------------

OMITTED_REQUEST_LEVEL = 6
"""A follow-up names a request that was too large to be stored."""
FAILED_FOLLOW_UPS_LEVEL = 6
"""A failed follow-up is kept until an operator redrives or discards it."""
RUNS_LEVEL = 6
"""Snapshots hold the time at which each command's run began, and each resource's last ending."""
RESUMED_LEVEL = 6
"""The log remembers when each resource's last pause has ended."""

# -- level 7 ---------------------------------------------------------------------------------------

VERDICTS_LEVEL = 7
"""The log records the members' program, the outcomes of the machine's entries, and the entries that are abandoned."""

# -- level 8 ---------------------------------------------------------------------------------------

REPLACEMENT_LEVEL = 8
"""A new command can replace one that has had no effect."""
STABLE_IDS_LEVEL = 8
"""A follow-up's id depends on its command and ending, so that it is the same after a restore."""

# -- level 9 ---------------------------------------------------------------------------------------

FORGOTTEN_IDS_LEVEL = 9
"""The state keeps a hash of each forgotten command's id, unless the id itself shows that it is old."""
LATE_CANCEL_LEVEL = 9
"""Every ended command records a cancellation, and a machine's later command under a cancelled id is a dead letter."""
CONFIRMATION_LEVEL = 9
"""An operator can confirm that an ended command took no effect in the time that a restore has lost."""
FIRST_ENDING_LEVEL = 9
"""A full history keeps the command's first ending, so a history that shows no earlier ending has had none."""

# -- level 10 --------------------------------------------------------------------------------------

CAUSES_LEVEL = 10
"""Entries and history rows state their causes, so no note or error can pass for one."""
