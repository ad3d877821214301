"""The package's regular expressions avoid the constructs that some supported Pythons match wrongly.

Both bugs are in the possessive repeat of a group. Atomic groups and repeats of one character are unaffected.

* Before 3.11.5, the position is not restored after the last iteration fails (CPython gh-100061, gh-106052).
  An atomic group restores it, so ``(?>a|bc)*+`` is safe. ``(?>(?:a|bc)*)`` is too, but it needs memory for
  each iteration.
* A capturing group inside the repeat can get a wrong span or raise ``SystemError`` (gh-101955).
"""

import ast
import importlib
import re
from collections.abc import Iterator
from pathlib import Path
from re import _compiler, _parser

import pytest

import kvgossip
from kvgossip.api.cached_gets import _ROUTED_TARGET
from kvgossip.formats import json_file, toml_file, yaml_file
from kvgossip.resp.arguments import compile_glob

PACKAGE = Path(kvgossip.__file__).parent
POSSESSIVE_GROUP = re.compile(r"""(?:(?<!\()\)|\}|%[bs]|["']|^)\s*(?:[*+?]|\{+[\d,]+\}+)\+(?!\+)""")
"""Finds a possessive quantifier after a group or a placeholder, or at the start of a string."""


def nodes(tree: object) -> Iterator[tuple]:
    """Yield the operator and the arguments of every node of a parsed pattern."""
    if isinstance(tree, _parser.SubPattern):
        for operator, arguments in tree:
            yield operator, arguments
            yield from nodes(arguments)
    elif isinstance(tree, list | tuple):
        for item in tree:
            yield from nodes(item)


def is_safe(pattern: str | bytes, flags: int = 0) -> bool:
    for operator, arguments in nodes(_parser.parse(pattern, flags)):
        if operator is _parser.POSSESSIVE_REPEAT and not _compiler._simple(body := arguments[2]):
            is_atomic = [inner for inner, _ in body] == [_parser.ATOMIC_GROUP]
            captures = any(inner is _parser.SUBPATTERN and group[0] for inner, group in nodes(body))
            if captures or not is_atomic:
                return False
    return True


def compiled_patterns(value: object, module_name: str) -> Iterator[re.Pattern]:
    """Yield the patterns in a value, including those in containers and in the module's own classes."""
    if isinstance(value, re.Pattern):
        yield value
    elif isinstance(value, type) and value.__module__ == module_name:
        yield from compiled_patterns(list(vars(value).values()), "")
    elif isinstance(value, dict | list | tuple):
        for item in value.items() if isinstance(value, dict) else value:
            yield from compiled_patterns(item, module_name)


def string_literals(source: str) -> Iterator[str]:
    """Yield the strings of a module, except for its docstrings."""
    for parent in ast.walk(ast.parse(source)):
        for node in () if isinstance(parent, ast.Expr) else ast.iter_child_nodes(parent):
            if isinstance(node, ast.Constant) and isinstance(node.value, str | bytes):
                yield as_text(node.value)


def as_text(pattern: str | bytes) -> str:
    return pattern if isinstance(pattern, str) else pattern.decode("latin-1")


def unsafe_patterns(source: str, namespace: dict) -> list[str]:
    """Check a module's compiled patterns, and any other string that repeats a group possessively.

    Such a string must be a whole pattern, because a fragment that a function completes cannot be checked.
    """
    patterns = list(compiled_patterns(namespace, namespace["__name__"]))
    unsafe = [as_text(found.pattern) for found in patterns if not is_safe(found.pattern, found.flags)]
    for text in filter(POSSESSIVE_GROUP.search, string_literals(source)):
        if not any(text in as_text(found.pattern) for found in patterns):
            try:
                unsafe += [] if is_safe(text) and is_safe(text, re.VERBOSE) else [text]
            except re.error:
                unsafe.append(text)
    return unsafe


def test_every_possessive_group_of_the_package_is_atomic_and_captures_nothing() -> None:
    unsafe = {}
    for path in sorted(PACKAGE.rglob("*.py")):
        source = path.read_text()
        if any(quantifier in source for quantifier in ("*+", "++", "?+", "}+")):
            name = ".".join(path.relative_to(PACKAGE.parent).with_suffix("").parts).removesuffix(".__init__")
            unsafe[name] = unsafe_patterns(source, vars(importlib.import_module(name)))
    assert json_file.__name__ in unsafe
    assert {name: patterns for name, patterns in unsafe.items() if patterns} == {}


def test_a_translated_glob_is_safe() -> None:
    assert is_safe(compile_glob(rb"a*+[bc]?+*(d)*+\*+").__self__.pattern)


@pytest.mark.parametrize(
    ("source", "is_reported"),
    [
        ("A = re.compile('(?:ab?c)*+')", True),
        ("A = re.compile(b'x|(?=(?:ab){2,}+)')", True),
        ("A = re.compile('(?>(x)|y)++')", True),
        ("A = re.compile('(?>a)b(?:(?>a)b)?+')", True),
        ("B = '(?:ab)'\nA = {1: [re.compile(f'{B}*+')]}", True),
        ("class C:\n    A = re.compile('(?: a b ) *+', re.VERBOSE)", True),
        ("def f(text): return re.match('(?:ab)*+', text)", True),
        ("def f(part): return re.compile(f'{part}*+')", True),
        ("A = re.compile('(a*+)[bc]++(?:d|e)*+((?>f|gh)*+)')", False),
        ("def f(text): return re.match('(?>ab)*+', text)", False),
    ],
)
def test_an_unsafe_pattern_is_noticed(source: str, is_reported: bool) -> None:
    namespace = {"__name__": "example", "re": re}
    exec(source, namespace)
    assert bool(unsafe_patterns(source, namespace)) is is_reported


@pytest.mark.parametrize(
    ("pattern", "text", "matched"),
    [
        pytest.param(json_file._UP_TO_COMMENT, "1 // a\n2", "1 // a", id="json-line-comment"),
        pytest.param(json_file._UP_TO_COMMENT, "1 /* a */ 2", "1 /* a */", id="json-block-comment"),
        pytest.param(json_file._UP_TO_TRAILING_COMMA, "[1,]", "[1,", id="json-comma-in-array"),
        pytest.param(json_file._UP_TO_TRAILING_COMMA, '{"a":1, }', '{"a":1,', id="json-comma-in-object"),
        pytest.param(toml_file._STRING_OR_COMMENT, '"""a""""""', '"""a"""""', id="toml-basic-string"),
        pytest.param(toml_file._STRING_OR_COMMENT, "'''a''''''", "'''a'''''", id="toml-literal-string"),
        pytest.param(yaml_file._AMBIGUOUS, "1:6:", "1:6", id="yaml-base-60"),
        pytest.param(_ROUTED_TARGET, "/v1/map/a?p", "/v1/map/a", id="unknown-parameter"),
        pytest.param(_ROUTED_TARGET, "/v1/set/a?count&f", "/v1/set/a?count", id="second-parameter"),
    ],
)
def test_a_failed_iteration_consumes_nothing(pattern: re.Pattern[str], text: str, matched: str) -> None:
    assert pattern.match(text)[0] == matched
