"""Lists overly long files and functions. `make verify` prints the list, which never fails the build."""

import ast

from .tree import ROOT, files_of_the_tests, module_files

FILE_LINES = 400
FUNCTION_LINES = 70


def oversized() -> list[tuple[int, str]]:
    found = []
    for path in [*module_files(), *files_of_the_tests()]:
        name = path.relative_to(ROOT).as_posix()
        source = path.read_text(encoding="utf-8")
        lines = source.count("\n")
        if lines > FILE_LINES:
            found.append((lines, f"{name}: {lines} lines"))
        for node in ast.walk(ast.parse(source)):
            if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef):
                length = (node.end_lineno or node.lineno) - node.lineno + 1
                if length > FUNCTION_LINES:
                    found.append((length, f"{name}:{node.lineno} {node.name}: {length} lines"))
    return sorted(found, reverse=True)


if __name__ == "__main__":
    for _, line in oversized():
        print(f"worth a second look: {line}")
