"""Hashes a script's function together with the definitions that it uses."""

import ast
import hashlib
import inspect
import linecache
import symtable
from collections.abc import Callable, Iterator
from contextlib import suppress


def digest_of(function: Callable[..., object], script: str, name: str) -> str:
    """Hashes what defines `name` in a script, directly or not. It is empty without a source.

    The rest of the script does not count, because a worker's copy has other last lines.
    """
    definitions: dict[str, list[str]] = {}
    with suppress(OSError, TypeError, SyntaxError):
        # A notebook has no file, but the source of each function.
        source = "".join(linecache.getlines(script)) or inspect.getsource(function)
        for defined, text in _definitions(ast.parse(source), source):
            definitions.setdefault(defined, []).append(text)
    used: dict[str, list[str]] = {}
    wanted = [name]
    while wanted:
        if texts := definitions.pop(name := wanted.pop(), None):
            used[name] = texts
            for text in texts:
                wanted += globals_read(symtable.symtable(text, script, "exec"))
    return hashlib.sha256(ascii(sorted(used.items())).encode()).hexdigest()[:16] if used else ""


def _definitions(parent: ast.AST, source: str) -> Iterator[tuple[str, str]]:
    """Yields each global name with a statement that sets it.

    The statement is the script's own text, because `ast.unparse` differs between versions.
    """

    def text(node: ast.AST) -> str:
        return ast.get_source_segment(source, node) or ""

    for node in ast.iter_child_nodes(parent):
        if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef | ast.ClassDef):
            yield node.name, "".join(f"@({text(it)})\n" for it in node.decorator_list) + text(node)
        elif isinstance(node, ast.Assign | ast.AnnAssign | ast.AugAssign):
            targets = node.targets if isinstance(node, ast.Assign) else [node.target]
            parts = (part for target in targets for part in ast.walk(target))
            yield from ((it.id, text(node)) for it in parts if isinstance(it, ast.Name))
        elif isinstance(node, ast.ImportFrom):
            start = f"from {node.module or '.'} import"
            yield from ((it.asname or it.name, f"{start} {it.name}") for it in node.names)
        elif isinstance(node, ast.Import):
            yield from ((it.asname, f"import {it.name}") for it in node.names if it.asname)
        elif not isinstance(node, ast.expr):
            yield from _definitions(node, source)


def globals_read(scope: symtable.SymbolTable) -> Iterator[str]:
    """Yields the global names that a scope or one within it reads."""
    symbols = scope.get_symbols()
    yield from (it.get_name() for it in symbols if it.is_global() and it.is_referenced())
    for child in scope.get_children():
        yield from globals_read(child)
