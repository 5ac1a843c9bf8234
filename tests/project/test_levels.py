"""Feature levels are compared by name. See base/levels.py."""

import ast

import pytest

from .tree import module_files


def bare_comparisons(source):
    for node in ast.walk(ast.parse(source)):
        if isinstance(node, ast.Compare):
            sides = [node.left, *node.comparators]
            has_level = any(ast.unparse(each).endswith("level") for each in sides)
            if has_level and any(isinstance(each, ast.Constant) and each.value in range(1, 100) for each in sides):
                yield ast.unparse(node)


@pytest.mark.slow
def test_no_feature_level_is_compared_with_a_number():
    assert list(bare_comparisons("old = state.level < 3 <= new")) == ["state.level < 3 <= new"]
    assert [(str(path), each) for path in module_files() for each in bare_comparisons(path.read_text())] == []
