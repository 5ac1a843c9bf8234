"""What a bad disk does to a file. Another process does it, because closing a file here would drop SQLite's locks."""

from ..processes import run_process

PAGE = 4096


def contents(path):
    return run_process(["cat", path], text=False).stdout


def overwrite(path, offset, data):
    command = ["dd", f"of={path}", "bs=1", f"seek={offset}", "conv=notrunc"]
    run_process(command, input=data, text=False)


def flip(path, offset, bit=0):
    overwrite(path, offset, bytes([contents(path)[offset] ^ 1 << bit]))


def zero(path, offset):
    """The page that has this offset."""
    overwrite(path, offset // PAGE * PAGE, bytes(PAGE))
