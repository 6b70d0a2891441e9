"""Finds the variables of a module that no machine and no process would give another value.

The submitter's values of these travel with the text. A cell can have set one, and a reload leaves
the old value in whatever was computed from it.
"""

import ast
from collections import Counter
from contextlib import suppress
from importlib.util import resolve_name

from .._version import loaded_variables
from .variables import SCALARS

Sources = set[tuple[str, str]]
"""The modules and names of the imported variables from which a constant is computed."""

# An expression without a call or an attribute cannot ask the machine.
_PURE = (
    *(ast.Constant, ast.Name, ast.Tuple, ast.JoinedStr, ast.FormattedValue, ast.IfExp),
    *(ast.BinOp, ast.UnaryOp, ast.BoolOp, ast.Compare),
    *(ast.operator, ast.unaryop, ast.boolop, ast.cmpop, ast.Load),
)


def constants_in(tree: ast.Module, package: str) -> dict[str, Sources]:
    """Returns the variables that the text sets once, from literals and such variables."""
    bindings = Counter(filter(None, map(_bound_name, ast.walk(tree))))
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
                if is_pure and bindings[name] == 1:
                    constants[name] = {source for it in read for source in constants[it]}
    return constants


def is_immutable(value: object) -> bool:
    kind = type(value)
    if kind is tuple:
        return all(map(is_immutable, value))  # type: ignore[call-overload]
    is_standard = str(kind.__module__).partition(".")[0] in ("datetime", "decimal", "pathlib")
    numpy_scalar = loaded_variables("numpy").get("generic") or ()
    return kind in SCALARS or is_standard or issubclass(kind, numpy_scalar)


def _bound_name(node: ast.AST) -> str | None:
    if isinstance(node, ast.alias):
        return node.asname or node.name
    return node.id if isinstance(node, ast.Name) and isinstance(node.ctx, ast.Store) else None
