"""Generates docs/reference/python.md from the docstrings of the public modules.

Everything is read from the source, so a docstring that ``NamedTuple``, ``dataclass`` or ``Enum`` generates does not
count, annotations appear as they were written, and the page is the same on every version of Python.
"""

import ast
import inspect
import re
import sys
from collections.abc import Iterator
from fnmatch import fnmatchcase
from functools import cache
from importlib import import_module
from importlib.util import resolve_name
from itertools import pairwise
from pathlib import Path
from typing import Any, NamedTuple

from fencepost import NodeSettings
from fencepost.base.settings import settings_of
from fencepost.server.config.settings import SECTIONS

from .python_tasks import ERRORS, TASKS, Task
from .tree import ROOT

MODULES = ("fencepost", "fencepost.guards", "fencepost.testing", "fencepost.plugin")
WIDTH = 100
_MODELS = {"SyncLeader": "Leader", "PythonResource": "Resource"}
"""Classes that follow another one without deriving from it. The members that both have are described once."""
_SELF_EVIDENT = {"__init__", "__new__", "__call__"}

Function = ast.FunctionDef | ast.AsyncFunctionDef


class Definition(NamedTuple):
    name: str
    node: ast.stmt
    doc: str


def _definitions(body: list[ast.stmt]) -> dict[str, Definition]:
    """The names that a module or class defines. A variable's docstring is the string that follows it."""
    found: dict[str, Definition] = {}
    for node, following in pairwise([*body, None]):
        if isinstance(node, ast.ClassDef | Function):
            if not any(ast.unparse(each).endswith((".setter", "overload")) for each in node.decorator_list):
                found[node.name] = Definition(node.name, node, ast.get_docstring(node) or "")
        elif isinstance(node, ast.If) and ast.unparse(node.test) == "TYPE_CHECKING":
            found |= _definitions(node.orelse)
        elif isinstance(node, ast.Assign | ast.AnnAssign):
            target = ast.unparse(node.target if isinstance(node, ast.AnnAssign) else node.targets[0])
            text = getattr(following.value, "value", "") if isinstance(following, ast.Expr) else ""
            found[target] = Definition(target, node, inspect.cleandoc(text) if isinstance(text, str) else "")
    return found


@cache
def _source(module: str) -> ast.Module:
    return ast.parse(Path(import_module(module).__file__).read_text(encoding="utf-8"))


def _find(module: str, name: str) -> Definition:
    """The definition of a name that a module exports."""
    value = getattr(import_module(module), name)
    if inspect.isclass(value) or inspect.isfunction(value):
        return _definitions(_source(value.__module__).body)[value.__name__]
    for node in _source(module).body:
        if isinstance(node, ast.ImportFrom) and any(alias.name == name for alias in node.names):
            return _find(resolve_name("." * node.level + node.module, sys.modules[module].__package__), name)
    return _definitions(_source(module).body)[name]


def _members(cls: type) -> dict[str, Definition]:
    """The public members of a class, with those it inherits from classes that have no entry of their own."""
    public = [value for module in MODULES for _, value in _exports(module)]
    found: dict[str, Definition] = {}
    has_entry = False
    for base in cls.__mro__:
        has_entry = has_entry or (base is not cls and base in public)
        if base.__module__.startswith("fencepost."):
            own = _definitions(_definitions(_source(base.__module__).body)[base.__name__].node.body)
            if isinstance(init := getattr(own.get("__init__"), "node", None), ast.FunctionDef):
                assigned = _definitions(init.body).items()
                own |= {name[5:]: each for name, each in assigned if name.startswith("self.") and each.doc}
            for name, each in own.items():
                if wrapped := re.fullmatch(r"\w+ = _\w+\((\w*Client\.\w+)\)", ast.unparse(each.node)):
                    each = Definition(name, ast.Pass(), f"As ``{wrapped[1]}``.")
                if name in found:  # An override inherits the docstring.
                    found[name] = found[name]._replace(doc=found[name].doc or each.doc)
                elif not has_entry:
                    found[name] = each
    return {name: each for name, each in found.items() if not name.startswith("_") or name in _SELF_EVIDENT}


def _exports(module: str) -> list[tuple[str, Any]]:
    loaded = import_module(module)
    return [(name, getattr(loaded, name)) for name in sorted(loaded.__all__, key=str.lower) if name[0] != "_"]


def undocumented() -> Iterator[str]:
    """The public names, methods and properties that have no docstring. A field may do without one."""
    for module in MODULES:
        for name, value in _exports(module):
            if not _find(module, name).doc:
                yield f"{module}.{name}"
            for member, each in _members(value).items() if inspect.isclass(value) else ():
                if isinstance(each.node, Function) and not each.doc and member not in _SELF_EVIDENT:
                    yield f"{module}.{name}.{member}"


# -- markdown ----------------------------------------------------------------------------------------


def sections() -> Iterator[tuple[Task, list[str]]]:
    """Each task with its names. A public name without a task raises, so that the page cannot leave one out."""
    unplaced = {module: dict(_exports(module)) for module in MODULES}
    for task in TASKS:
        names, left = task.names.split(), unplaced[task.module]
        if task is ERRORS:
            names += [name for name, value in left.items() if _is_error(value) and name not in _placed(task.module)]
        if wrong := [name for name in names if name not in left]:
            raise ValueError(f"python_tasks.py lists {wrong} twice, or {task.module} does not export them")
        unplaced[task.module] = {name: value for name, value in left.items() if name not in names}
        yield task, names
    if missing := [f"{module}.{name}" for module, left in unplaced.items() for name in left]:
        raise ValueError(f"give {missing} a task in python_tasks.py")


def _placed(module: str) -> set[str]:
    return {name for task in TASKS if task.module == module for name in task.names.split()}


def _is_error(value: Any) -> bool:
    return inspect.isclass(value) and issubclass(value, BaseException)


def page() -> Iterator[str]:
    yield "# Python API\n"
    yield "These are all the public names, by task. They are in `fencepost`, unless their section names a module."
    yield "Members and constructors that are not listed here may change in any release. A `Duration` is seconds"
    yield "or a `timedelta`, as in each `timeout_s`. A class gives the type of an optional parameter once.\n"
    yield "".join(f"- [{task.title}](#{task.title.lower().replace(' ', '-')})\n" for task in TASKS)
    for task, names in sections():
        yield f"## {task.title}\n"
        yield task.text + (f" These names are in `{task.module}`.\n" if task.module != "fencepost" else "\n")
        by_base: dict[str, list[str]] = {}
        for name in names:
            value = getattr(import_module(task.module), name)
            if name in task.names.split() or any(each.doc for each in _members(value).values()):
                yield from _entry(task.module, name)
            else:
                by_base.setdefault(value.__base__.__name__, []).append(f"[`{name}`](errors.md#{value.code.lower()})")
        if by_base:
            yield "### Other exceptions\n"
            yield "Each links to the explanation of its code.\n"
            yield "".join(f"- Subclasses of `{base}`: {', '.join(links)}\n" for base, links in sorted(by_base.items()))


@cache
def _plumbing() -> list[str]:
    """The patterns of what the compatibility check does not promise. Their last line concerns only forms."""
    source = ast.parse((ROOT / "tests" / "compat" / "lib" / "surface.py").read_text(encoding="utf-8"))
    return ast.literal_eval(_definitions(source.body)["NOT_PROMISED"].node.value).strip().rpartition("\n")[0].split()


def _is_plumbing(name: str) -> bool:
    return any(fnmatchcase(name, each) for each in _plumbing())


def _original(cls: type, member: Definition) -> tuple[str, str] | None:
    """The class that has already described this member with the same parameters, and what the docstring adds."""
    stated = re.fullmatch(rf"As (?::\w+:)?`+(?:~[\w.]*\.)?(\w+)\.{member.name}`+(\..*|,.*)", member.doc, re.DOTALL)
    public = {name: value for module in MODULES for name, value in _exports(module)}
    if (model := _MODELS.get(cls.__name__)) and member.name in _members(public[model]):
        return model, ""
    if stated:
        name, added = stated[1], member.doc if stated[2] != "." else ""
        other = _members(public[name]).get(member.name)
        is_same = isinstance(member.node, ast.Pass) or ast.unparse(other.node.args) == ast.unparse(member.node.args)
        return (name, added) if is_same else None
    for base in cls.__mro__[1:]:
        other = _members(base).get(member.name) if base in public.values() else None
        if other and other.doc == member.doc and isinstance(member.node, Function):
            return base.__name__, ""
    return None


def _entry(module: str, name: str) -> Iterator[str]:
    yield f"### {name}\n"
    value, definition = getattr(import_module(module), name), _find(module, name)
    if inspect.isclass(value):
        yield from _class(module, value, definition)
    else:
        plain = name.removesuffix("_async")
        if isinstance(definition.node, Function) and not _is_async_twin(definition, _find(module, plain)):
            yield _signature(name, definition.node, set())
        yield _markdown(definition.doc)


def _is_async_twin(function: Definition, plain: Definition) -> bool:
    """Whether it is the ``_async`` form of ``plain`` with the same parameters, as its docstring then says."""
    return function.name != plain.name and ast.unparse(function.node.args) == ast.unparse(plain.node.args)


def _class(module: str, cls: type, definition: Definition) -> Iterator[str]:
    path = f"{module}.{cls.__name__}"
    known: set[str] = set()
    members = {name: each for name, each in _members(cls).items() if not _is_plumbing(f"{path}.{name}")}
    constructors = [members.pop(name).node for name in ("__new__", "__init__") if name in members]
    if issubclass(cls, BaseException):
        facts = [f"A subclass of `{cls.__base__.__name__}`."]
        if hasattr(cls, "exit_code"):
            facts += [f"Code [`{cls.code}`](errors.md#{cls.code.lower()})."]
        yield _markdown(f"{definition.doc} {' '.join(facts)}")
        members = {name: each for name, each in members.items() if each.doc}
    else:
        if constructors and not _is_plumbing(f"{path}()"):
            yield _signature(cls.__name__, constructors[0], known, returns=False)
        yield _markdown(definition.doc)
    if cls is NodeSettings:
        members |= _settings_of_the_file(members)
    originals = {name: found for name, each in members.items() if (found := _original(cls, each))}
    twins: dict[str, list[str]] = {}
    for name, (other, added) in originals.items():
        if not added:
            twins.setdefault(other, []).append(f"`{members.pop(name).name}`")
    methods = {name: each for name, each in members.items() if isinstance(each.node, Function) and not _property(each)}
    if fields := [_field(name, each) for name, each in members.items() if name not in methods]:
        yield "\n".join(fields) + "\n"
    for other, names in twins.items():
        yield f"As in [`{other}`](#{other.lower()}): {', '.join(names)}.\n"
    for name, each in methods.items():
        yield f"#### {cls.__name__}.{name}\n"
        if name not in originals and not _is_async_twin(each, methods[name.removesuffix("_async")]):
            yield _signature(name, each.node, known)
        yield _markdown(each.doc)


def _settings_of_the_file(members: dict[str, Definition]) -> dict[str, Definition]:
    """The fields of ``NodeSettings`` that configuration.md describes under the same name."""
    keys = {key: f"{table}.{key}" for table in ("node", "outbox") for key in settings_of(SECTIONS[table])}
    return {
        name: each._replace(doc=f"The [setting](configuration.md) ``{key}``.")
        for name, each in members.items()
        if each.doc and (key := keys.get(name.removesuffix("_s")))
    }


def _property(member: Definition) -> bool:
    return any(ast.unparse(each).endswith("property") for each in member.node.decorator_list)


def _field(name: str, member: Definition) -> str:
    node, doc = member.node, member.doc
    annotation = getattr(node, "annotation", None) or getattr(node, "returns", None)
    default = getattr(node, "value", None)
    if isinstance(default, ast.Call) and ast.unparse(default.func) == "setting":
        doc = doc or f"The [setting](configuration.md) `{default.args[0].value}`."
        default = next((each.value for each in default.keywords if each.arg == "default"), None)
    shown = name + (f": {ast.unparse(annotation)}" if annotation else "")
    if default is not None and not isinstance(default, ast.Call) and not member.name.startswith("self."):
        shown += f" = {ast.unparse(default)}"
    return f"- `{shown}`" + (f". {' '.join(_markdown(doc).split())}" if doc else "")


def _signature(name: str, node: Function, known: set[str], *, returns: bool = True) -> str:
    """``known`` collects the parameters whose types have been printed."""
    arguments = node.args
    positional = [*arguments.posonlyargs, *arguments.args]
    defaults = [None] * (len(positional) - len(arguments.defaults)) + arguments.defaults

    def shown(argument: ast.arg, default: ast.expr | None) -> str:
        text = ast.unparse(argument) + (f" = {ast.unparse(default)}" if default else "")
        if default and (text in known or text == "timeout_s: Duration | None = None"):
            return f"{argument.arg}={ast.unparse(default)}"
        known.add(text)
        return text

    parts = [
        shown(each, value) for each, value in zip(positional, defaults, strict=True) if each.arg not in ("self", "cls")
    ]
    if arguments.vararg or arguments.kwonlyargs:
        parts.append("*" + (ast.unparse(arguments.vararg) if arguments.vararg else ""))
    parts += map(shown, arguments.kwonlyargs, arguments.kw_defaults)
    if arguments.kwarg:
        parts.append(f"**{ast.unparse(arguments.kwarg)}")
    head = f"async {name}(" if isinstance(node, ast.AsyncFunctionDef) else f"{name}("
    tail = f") -> {ast.unparse(node.returns)}" if returns and node.returns else ")"
    line = head + ", ".join(parts) + tail
    if len(line) > WIDTH:
        line = head + "".join(f"\n    {part}," for part in parts) + "\n" + tail
    return f"```text\n{line}\n```\n"


def _markdown(doc: str) -> str:
    """Convert the little reStructuredText that docstrings use: roles, literals and indented blocks."""
    parts = []
    for paragraph in doc.split("\n\n"):
        if paragraph.startswith("    "):
            parts.append(f"```text\n{inspect.cleandoc(chr(10) + paragraph)}\n```")
            continue
        text = re.sub(r":\w+:`(?:~[\w.]*\.)?([^`]+)`", r"`\1`", paragraph).replace("``", "`")
        text = re.sub(r"(?<![\w/])docs/([\w/-]+\.md(?:#[\w-]+)?)", r"[\1](../\1)", text)
        parts.append(re.sub("::$", ":", re.sub(r"\n(?![-*] )\s*", " ", text)))
    return "\n\n".join(parts).replace("\n```\n\n```text\n", "\n\n") + "\n"
