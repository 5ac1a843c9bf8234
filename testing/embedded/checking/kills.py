"""Copies a machine's files between the lines of its code, which gives what a kill at that line would leave."""

import errno
import os
import sys
from collections.abc import Callable, Iterator
from contextlib import suppress
from pathlib import Path
from types import FrameType
from typing import Any

LINES_MAX = 500
"""The files are looked at before at most this many lines of one call, and after it."""
_VISITS_MAX = 3
"""How often one line counts, so that a loop does not use up all of ``LINES_MAX``."""

_Parts = tuple[tuple[int, bytes], ...]
Image = tuple[tuple[Path, int, _Parts | None], ...]
"""Each file's relative path, its size, and its data by offset. A directory has None for its data."""


def images_during(work: Callable[[], object], folder: Path) -> list[Image]:
    """Run ``work`` on this thread, and return the different contents that ``folder`` had meanwhile."""
    images: dict[Image, None] = {}
    lines: list[tuple[object, int]] = []

    def look(frame: FrameType, event: str, argument: object) -> Any:
        if frame.f_globals.get("__name__", "").partition(".")[0] in sys.stdlib_module_names:
            return None
        line = (frame.f_code, frame.f_lineno)
        if event == "line" and len(lines) < LINES_MAX and lines.count(line) < _VISITS_MAX:
            lines.append(line)
            images[image_of(folder)] = None
        return look

    earlier = sys.gettrace()
    sys.settrace(look)
    try:
        work()
    finally:
        sys.settrace(earlier)
    return list(images | {image_of(folder): None})


def image_of(folder: Path) -> Image:
    """Read the files until they are the same twice, because a database may change them on threads of its own."""
    earlier = None
    while True:
        with suppress(FileNotFoundError):
            image = tuple(
                (path.relative_to(folder), path.stat().st_size, None if path.is_dir() else tuple(_parts(path)))
                for path in sorted(folder.rglob("*"))
                if path.is_dir() or path.is_file()
            )
            if image == earlier:
                return image
            earlier = image


def _parts(path: Path) -> Iterator[tuple[int, bytes]]:
    """Skip the holes, since a mapped file can have terabytes of them."""
    with path.open("rb", buffering=0) as file:
        end = 0
        while True:
            try:
                start = file.seek(end, os.SEEK_DATA)
                end = file.seek(start, os.SEEK_HOLE)
            except OSError as error:
                if error.errno == errno.ENXIO:
                    return
                raise
            yield start, os.pread(file.fileno(), end - start, start)


def write_image(image: Image, folder: Path) -> None:
    for path, size, parts in image:
        if parts is None:
            (folder / path).mkdir()
            continue
        with (folder / path).open("wb") as file:
            file.truncate(size)
            for offset, data in parts:
                file.seek(offset)
                file.write(data)
