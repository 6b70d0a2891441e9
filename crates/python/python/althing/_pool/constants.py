"""Finds the variables of a module that no machine and no process would give another value.

The submitter's values of these travel with the text. A cell can have set one, and a reload leaves
the old value in whatever was computed from it.
"""

import ast
from collections import Counter
from contextlib import suppress
from importlib.util import resolve_name
from itertools import islice
from typing import Any

from .._version import Variables, loaded_variables
from .variables import SCALARS

Sources = set[tuple[str, str]]
"""The modules and names of the imported variables from which a constant is computed."""

# An expression without a call or an attribute cannot ask the machine.
_PURE = (
    *(ast.Constant, ast.Name, ast.Tuple, ast.JoinedStr, ast.FormattedValue, ast.IfExp),
    *(ast.Dict, ast.List, ast.Set),
    *(ast.BinOp, ast.UnaryOp, ast.BoolOp, ast.Compare),
    *(ast.operator, ast.unaryop, ast.boolop, ast.cmpop, ast.Load),
)
_READING_METHODS = frozenset(["copy", "count", "get", "index", "items", "keys", "values"])
# Each call compares a container with its copy.
_ITEMS_MAX = 10_000


def constants_in(tree: ast.Module, package: str) -> dict[str, Sources]:
    """Returns the variables that the text sets once, from literals and such variables."""
    bindings = Counter(filter(None, map(_bound_name, ast.walk(tree))))
    # A container that the module itself changes is its state, and belongs to one process.
    filled = set(map(_filled_name, ast.walk(tree)))
    constants: dict[str, Sources] = {}
    for node in tree.body:
        match node:
            case ast.ImportFrom(module, aliases, level):
                with suppress(ImportError):
                    source = resolve_name("." * level + (module or ""), package)
                    own = (it for it in aliases if bindings[it.asname or it.name] == 1)
                    constants |= {it.asname or it.name: {(source, it.name)} for it in own}
            case ast.Assign([ast.Name(name)], value) | ast.AnnAssign(
                ast.Name(name), _, ast.expr() as value
            ):
                parts = list(ast.walk(value))
                read = {it.id for it in parts if isinstance(it, ast.Name)}
                is_pure = all(isinstance(it, _PURE) for it in parts) and read <= constants.keys()
                is_state = isinstance(value, ast.Dict | ast.List | ast.Set) and (
                    name in filled or not any(isinstance(it, ast.expr) for it in parts[1:])
                )
                if is_pure and bindings[name] == 1 and not is_state:
                    constants[name] = {source for it in read for source in constants[it]}
    return constants


def is_plain(value: object) -> bool:
    """Returns whether it is immutable, or a small container of such values."""
    values: list[Any] = [value]
    for item in values:
        if type(item) in (tuple, list, set, frozenset, dict):
            values += islice(item.items() if type(item) is dict else item, _ITEMS_MAX)
        elif not _is_immutable(item):
            return False
        if len(values) > _ITEMS_MAX:
            return False
    return True


def assign(variables: Variables, name: str, value: Any) -> None:
    """Keeps a container, because the import can have passed it on."""
    own: Any = variables.get(name)
    if type(own) is not type(value) or type(own) not in (dict, list, set):
        variables[name] = value
    elif type(own) is list:
        own[:] = value
    else:
        own.clear()
        own.update(value)


def _is_immutable(value: object) -> bool:
    kind = type(value)
    is_standard = str(kind.__module__).partition(".")[0] in ("datetime", "decimal", "pathlib")
    numpy_scalar = loaded_variables("numpy").get("generic") or ()
    return kind in SCALARS or is_standard or issubclass(kind, numpy_scalar)


def _filled_name(node: ast.AST) -> str | None:
    """Returns the variable whose container `node` can change."""
    is_method = isinstance(node, ast.Attribute) and node.attr not in _READING_METHODS
    if not (is_method or (isinstance(node, ast.Subscript) and type(node.ctx) is not ast.Load)):
        return None
    while isinstance(node, ast.Attribute | ast.Subscript):
        node = node.value
    return node.id if isinstance(node, ast.Name) else None


def _bound_name(node: ast.AST) -> str | None:
    if isinstance(node, ast.alias):
        return node.asname or node.name
    return node.id if isinstance(node, ast.Name) and isinstance(node.ctx, ast.Store) else None
