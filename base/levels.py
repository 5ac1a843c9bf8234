"""The feature level at which each capability begins. Code compares a level only with these names.

``raft/core/level.py`` explains feature levels. A released number never changes, because stored logs are applied
according to it.
"""

FIRST_LEVEL = 1
"""The level of a log or a data directory that records none."""

# -- level 2 ---------------------------------------------------------------------------------------

CLUSTER_ENTRIES_LEVEL = 2
"""The log holds entries about the cluster itself, such as the one that raises its level."""
ACCESS_LEVEL = 2
"""Access tokens, and the revocation of tokens and certificates."""
SCOPES_LEVEL = 2
ARCHIVE_LEVEL = 2
"""Compact command records, and the archive of finished commands on disk."""

# -- level 3 ---------------------------------------------------------------------------------------

FOLLOW_UPS_LEVEL = 3
METADATA_LEVEL = 3
PAUSE_LEVEL = 3
RETRY_NOW_LEVEL = 3
REVIVAL_LEVEL = 3
"""A failed command can be redriven."""
PURGE_LEVEL = 3
"""Forgotten commands are erased from the archive's files."""
UUID_VARIANT_LEVEL = 3
"""Only an id with the variant bits of a UUID can be refused for the age of its timestamp."""
UNCERTAIN_LEVEL = 3
"""``Uncertain`` entries mark the commands that an earlier incarnation may have executed."""
FENCED_TERMS_LEVEL = 3
"""The state remembers the last term in which each resource was activated as fenced."""
ADDITIONS_LEVEL = 3
"""A snapshot of the outbox has the chunk ``Additions``, to which later levels add fields."""

# -- level 4 ---------------------------------------------------------------------------------------

DOUBT_LEVEL = 4
"""One rule decides whether a command may have been applied, and each attempt is judged by the guarantee under which it
was made. ``outbox/state/earlier_levels.py`` has the rules of lower levels.
"""
CANCEL_IN_DOUBT_LEVEL = 4
"""A command that is in doubt records a request to cancel it."""
REJECTION_LEVEL = 4
"""An outcome can say that a rejection is final, which settles the unanswered attempts before it."""
LINKED_FOLLOW_UPS_LEVEL = 4
"""The follow-ups of one command are linked, so that they keep their order when they are redriven."""
SCHEDULED_IDS_LEVEL = 4
"""The timestamp in an id is compared with the time at which its command finished, and not with its submission."""
ENDINGS_LEVEL = 4
"""Entries can express an ending that a source has kept. Below this level, the command is cancelled instead."""

# -- level 5 ---------------------------------------------------------------------------------------

INSTANCES_LEVEL = 5
"""The log records the members' data directories."""
STAMPS_LEVEL = 5
"""The log records the stamps of its sources, and the fences of its resources."""
IN_LANE_LEVEL = 5
"""``on_end_in_lane`` runs the follow-ups of one lane in order."""
AMENDMENT_LEVEL = 5
"""A dead or failed command records a request to cancel it, and a resolved result can be corrected."""
OMITTED_RESULT_LEVEL = 5
"""A follow-up names a result that was too large to be stored."""

# -- level 6 ---------------------------------------------------------------------------------------

RECEIPTS_LEVEL = 6
"""Commands have receipts, and the state lists losses."""
MACHINES_LEVEL = 6
"""State machines on disk, versions of machines, and endings for a machine."""
ENQUEUED_LEVEL = 6
"""``Place`` entries. Below this level, what a machine enqueues stays in the queue."""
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
RESENT_LEVEL = 7
"""A proposal that its node sends again is refused if the id of the first try may have been forgotten."""

# -- level 8 ---------------------------------------------------------------------------------------

MANY_LEVEL = 8
"""One entry can cancel, resolve or discard many commands, or keep a whole selection of commands from starting."""
REPLACEMENT_LEVEL = 8
"""A new command can replace one that has had no effect."""
STABLE_IDS_LEVEL = 8
"""A follow-up's id depends on its command and ending, so that it is the same after a restore."""
CONTRADICTIONS_LEVEL = 8
"""The state lists the commands that turned out to have succeeded after they had ended as dead, failed or cancelled."""
RECORDED_LEVEL = 8
"""Only the leader runs a ``SqliteMachine``'s program, if all members ask for that, and the entries hold its SQL."""
NEWER_RULES_LEVEL = 8
"""The cluster can use versions above 2 of the rules for ``apply``, which release 0.7.0 cannot follow."""

# -- what a node can do for a client if it supports the level, whatever the level of its cluster ---

NEWEST_FIRST_LEVEL = 2
"""It can list the newest commands first."""
SCHEDULED_FILTER_LEVEL = 4
"""It says which of the listed commands are scheduled."""
NOTICE_LEVEL = 4
"""It sends a notice of the commit to a client that waits for the command's end."""
ORDERED_LEVEL = 4
"""It keeps the order of a lane's commands within a frame."""
