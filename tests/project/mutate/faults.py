"""The faults that can be planted in a module: those of cosmic-ray's operators, and removed statements."""

import ast
import re
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from functools import partial

from cosmic_ray.ast import ast_nodes, get_ast
from cosmic_ray.mutating import mutate_code
from cosmic_ray.plugins import get_operator, operator_names

# cosmic-ray would replace each operator with every other one, which mostly raises a TypeError. These are likely slips.
OPERATORS = re.compile(
    r"""core/(
        ReplaceBinaryOperator_(Add_Sub|Sub_Add|Mul_Div|Div_Mul|FloorDiv_Mul|BitOr_BitAnd|BitAnd_BitOr)
      | ReplaceComparisonOperator_(Lt_LtE|LtE_Lt|Gt_GtE|GtE_Gt|Eq_NotEq|NotEq_Eq|Is_IsNot|IsNot_Is)
      | ReplaceUnaryOperator_Delete_(Not|USub)
      | Replace[A-Za-z]+With[A-Za-z]+ | AddNot | NumberReplacer | ExceptionReplacer | ZeroIterationForLoop
    )""",
    re.VERBOSE,
)


@dataclass(frozen=True)
class Fault:
    line: int
    reached_at: range | None
    """A test meets the fault if it runs one of these lines. None outside functions, where any test may meet it."""
    source: Callable[[], str]
    """Returns the text of the module with the fault in it."""


def faults_of(source: str) -> list[Fault]:
    """Every fault, in the order of the lines. Type annotations get none, because no test can notice them."""
    nodes = list(ast.walk(ast.parse(source)))
    annotations = [each for node in nodes for key in ("annotation", "returns") if (each := getattr(node, key, None))]
    functions = [node for node in nodes if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef)]
    statements = [
        node for each in functions for top in each.body for node in ast.walk(top) if isinstance(node, ast.stmt)
    ]
    faults = []
    for (line, column), make in [*_replacements(source), *_removals(source, statements)]:
        if any(_holds(each, line, column) for each in annotations):
            continue
        start = max((each.lineno for each in statements if _holds(each, line, column)), default=0)
        # Coverage can miss the lines of a coroutine that follow an await which raised, so entering it must be enough.
        for each in functions:
            if start and isinstance(each, ast.AsyncFunctionDef) and _holds(each, line, column):
                start = min(start, each.lineno + 1)
        faults.append(Fault(line, range(start, line + 1) if start else None, make))
    return sorted(faults, key=lambda fault: fault.line)


def _holds(node: ast.AST, line: int, column: int) -> bool:
    return (node.lineno, node.col_offset) <= (line, column) < (node.end_lineno, node.end_col_offset)


def _replacements(source: str) -> Iterator[tuple[tuple[int, int], Callable[[], str]]]:
    nodes = list(ast_nodes(get_ast(source)))
    # Other numbers than 0 and 1 are units and sizes, for which one more or less makes no difference.
    sizes = {node.start_pos for node in nodes if node.type == "number" and node.value not in ("0", "1")}
    for name in filter(OPERATORS.fullmatch, operator_names()):
        operator = get_operator(name)()
        starts = (start for node in nodes for start, _ in operator.mutation_positions(node))
        for occurrence, start in enumerate(starts):
            if not (name == "core/NumberReplacer" and start in sizes):
                yield start, partial(mutate_code, source, operator, occurrence)


def _removals(source: str, statements: list[ast.stmt]) -> Iterator[tuple[tuple[int, int], Callable[[], str]]]:
    """Leave out a call or a change of state, for which cosmic-ray has no operator."""
    lines = source.split("\n")

    def without(node: ast.stmt) -> str:
        return "\n".join([*lines[: node.lineno - 1], " " * node.col_offset + "pass", *lines[node.end_lineno :]])

    for node in dict.fromkeys(statements):
        is_call = isinstance(node, ast.Expr) and not isinstance(node.value, ast.Constant)
        is_store = isinstance(node, ast.Assign) and not isinstance(node.targets[0], ast.Name)
        if is_call or is_store or isinstance(node, ast.AugAssign | ast.Delete):
            yield (node.lineno, node.col_offset), partial(without, node)
