"""Keeps the role and settings of a handler apart from those of the ledger, in one PostgreSQL transaction. No I/O.

A handler or a hook may take a role that has no rights on the ledger, usually for row-level security. The ledger's
statements therefore step out of that role, and back into it. The commit must find the handler's settings again, because
deferred triggers run with them. Since scripts return no values, the settings are remembered in the transaction itself.
"""

from collections.abc import Callable
from functools import cache, partial

_USER, _ROLE = "session_authorization", "role"
_OTHERS = ("search_path", "statement_timeout")
"""The ledger restores these too, since a handler's values could fail its statements or the triggers on its tables."""
_LENT, _LEFT = "fencepost.lent_", "fencepost.left_"
"""The prefixes for the settings with which the handler got the transaction, and those with which it returned."""


def _set(name: str, value: str) -> str:
    return f"set_config('{name}', {value}, true)"


def _remember(prefix: str) -> str:
    return ", ".join(_set(prefix + name, f"current_setting('{name}')") for name in (_USER, _ROLE, *_OTHERS))


def _recall(prefix: str, name: str) -> str:
    return f"current_setting('{prefix}{name}')"


def _recall_lent(name: str) -> str:
    """SQL for a setting as it was lent. After a RESET ALL it is NULL, so ``set_config`` takes the default."""
    return f"nullif({_recall(_LENT, name)}, '')"


def _return_to(recall: Callable[[str], str], take_role: str) -> str:
    """SQL that restores the remembered settings. The user comes first, because setting it resets the role."""
    user = recall(_USER)
    others = ", ".join(_set(name, recall(name)) for name in _OTHERS)
    return f"CASE WHEN {user} <> session_user THEN {_set(_USER, user)} END, {take_role}, {others}"


BACK_TO_HOOKS = _set(_ROLE, _recall(_LENT, _ROLE))
BACK_TO_HANDLER = _return_to(partial(_recall, _LEFT), _set(_ROLE, _recall(_LEFT, _ROLE)))
"""Output columns that switch the role back. Their statement keeps the ledger's rights, which are checked first."""


@cache
def leave_hooks(role: str) -> str:
    """Output columns that take the ledger's ``role``, given as SQL, before the handler is called."""
    return f"{_remember(_LENT)}, {_set(_ROLE, role)}"


@cache
def leave_handler(role: str, *, lent_idle: bool) -> str:
    """Output columns that take the ledger's ``role`` and settings after the handler has returned.

    They also end a handler's SET ROLE without LOCAL at the commit, or the connection's next user would inherit it. That
    needs the session's earlier role, which may have been hidden by a SET LOCAL unless the connection was lent idle.
    """
    lent, left = _recall_lent(_ROLE), _recall(_LEFT, _ROLE)
    is_known = "true" if lent_idle else f"{lent} = 'none'"
    end_role = f"CASE WHEN {lent} <> {left} AND {is_known} THEN set_config('role', {lent}, false) END"
    take_role = f"{end_role}, {_set(_ROLE, role)}"
    return f"{_remember(_LEFT)}, {_return_to(_recall_lent, take_role)}"
