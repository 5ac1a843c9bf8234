"""What all users of one database resource share within a process."""

from collections.abc import Callable
from typing import Any

from .slots import Slots
from .watch import Watches


class Lender:
    """The application's ``connect``, and the calls that use its connections."""

    def __init__(self, name: str, connect: Callable[[], Any], concurrency: int) -> None:
        self.connect = connect
        self.concurrency = concurrency
        self.slots = Slots(name, concurrency)
        self.watches = Watches()
