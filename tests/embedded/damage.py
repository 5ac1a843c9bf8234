"""What a bad disk does to a file. Another process does it, because closing a file here would drop SQLite's locks."""

import subprocess

PAGE = 4096


def contents(path):
    return subprocess.run(["cat", path], capture_output=True, check=True).stdout


def overwrite(path, offset, data):
    command = ["dd", f"of={path}", "bs=1", f"seek={offset}", "conv=notrunc"]
    subprocess.run(command, input=data, capture_output=True, check=True)


def flip(path, offset, bit=0):
    overwrite(path, offset, bytes([contents(path)[offset] ^ 1 << bit]))


def zero(path, offset):
    """The page that has this offset."""
    overwrite(path, offset // PAGE * PAGE, bytes(PAGE))
