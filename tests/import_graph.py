"""The modules of the package and what each imports."""

import ast
from collections.abc import Iterator
from functools import cache
from pathlib import Path

import kvgossip

PACKAGE = Path(kvgossip.__file__).parent


def statements_in(node: ast.AST) -> Iterator[ast.AST]:
    """Yield the nested statements and clauses. ``ast.walk`` would spend most of its time in expressions."""
    for block in ("body", "handlers", "cases", "orelse", "finalbody"):
        for child in getattr(node, block, ()):
            yield child
            yield from statements_in(child)


@cache
def imports_of(path: Path) -> list[tuple[str, list[str]]]:
    """Return (module, names) for every import in a file, at any nesting level."""
    found: list[tuple[str, list[str]]] = []
    for node in statements_in(ast.parse(path.read_text())):
        if isinstance(node, ast.Import):
            found += [(alias.name, []) for alias in node.names]
        elif isinstance(node, ast.ImportFrom):
            assert node.level == 0, f"{path}: imports are absolute"
            assert node.module is not None
            found.append((node.module, [alias.name for alias in node.names]))
    return found
