"""The environment for programs that fencepost starts on a user's behalf."""

import os
import sys

_COERCED = ("C.UTF-8", "C.utf8", "UTF-8")


def inherited_environment() -> dict[str, str]:
    """``os.environ`` without the ``LC_CTYPE`` that Python sets when it starts in the C locale (PEP 538).

    That setting would change how programs such as grep and sort treat bytes that are not UTF-8.
    """
    environment = dict(os.environ)
    if environment.get("LC_CTYPE") not in _COERCED:
        return environment
    try:
        with open("/proc/self/environ", "rb") as file:
            given = [os.fsdecode(each[9:]) for each in file.read().split(b"\0") if each.startswith(b"LC_CTYPE=")]
    except OSError:
        # The original environment cannot be read, so infer who set LC_CTYPE. Whenever Python sets the variable itself,
        # it also turns on its UTF-8 mode.
        given = [] if sys.flags.utf8_mode else [environment["LC_CTYPE"]]
    del environment["LC_CTYPE"]
    return environment | ({"LC_CTYPE": given[0]} if given else {})
