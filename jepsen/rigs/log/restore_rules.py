"""What a restored log must still have, and when its cursors must raise ``LogRewound``."""

from collections.abc import Iterator

from .events import Confirmed, Confirming, Event, Gone, Got, Reading, Restored, Rewound, Saved, Saving, Selecting


class Restore:
    """Give it every event in order."""

    def __init__(self) -> None:
        self._floors = Restored("", 1, 0, {})
        self._blocked: set[str] = set()
        """The restored cursors that nobody has tried to confirm."""
        self._unconfirmed: set[str] = set()
        """The restored cursors whose confirmation nobody has seen."""
        self._doubtful: dict[str, str] = {}
        """The cursor of each reader that began while it was unconfirmed."""
        self._doubtful_saves: dict[tuple[str, str], bool] = {}
        """By user and cursor, whether the last save began while the cursor was unconfirmed."""

    def begin_backup(self, known: Restored) -> None:
        """The backup must have at least what is ``known`` now."""
        self._floors = known

    def take(self, event: Event) -> Iterator[str]:
        match event:
            case Restored():
                floors = self._floors
                lags = any(event.cursors.get(name, 0) < offset for name, offset in floors.cursors.items())
                if event.first < floors.first or event.last < floors.last or lags:
                    yield f"{event} lacks what was known before the backup: {floors}"
                self._blocked, self._unconfirmed = set(event.cursors), set(event.cursors)
            case Confirming():
                self._blocked.discard(event.cursor)
            case Confirmed():
                self._unconfirmed.discard(event.cursor)
            case Reading() | Selecting() if event.cursor in self._unconfirmed:
                self._doubtful[event.reader] = event.cursor
            case Saving():
                self._doubtful_saves[event.user, event.cursor] = event.cursor in self._unconfirmed
            case Got() | Gone() if (cursor := self._doubtful.pop(event.reader, "")) in self._blocked:
                yield f"{event.reader} followed the restored cursor {cursor} without a confirmation"
            case Saved() if event.cursor in self._blocked:
                yield f"{event.user} saved the restored cursor {event.cursor} without a confirmation"
            case Rewound():
                is_save_doubtful = self._doubtful_saves.get((event.user, event.cursor))
                if not (event.reader in self._doubtful if event.reader else is_save_doubtful):
                    yield f"{event} is not explained by a restored cursor"
