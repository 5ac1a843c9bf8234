"""Extracts the examples from a command's help."""

from .running import run


def examples_of(path: tuple[str, ...]) -> list[str]:
    result = run(*path, "--help")
    assert result.exit_code == 0
    assert run(*path, "-h").stdout == result.stdout
    head, _, rest = result.stdout.partition("\n\n")
    title, *examples = head.splitlines()
    assert title == "Examples:"
    assert rest.startswith("Usage: fencepost")
    return [example.strip() for example in examples]
