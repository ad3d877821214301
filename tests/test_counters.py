"""The counters that the code counts and reads are those that ``runtime/telemetry/counters.py`` declares.

A running node reports the counters that components keep as attributes, including those with computed names.
A counter of ``effects.count`` appears only after its first event, so those are found in the source, as are
all reads. A misspelled read would otherwise go unnoticed, because most default to 0.
"""

import ast
import json
import re
from collections.abc import Iterator
from fnmatch import filter as matching

import pytest

from kvgossip.runtime.telemetry.counters import COUNTER_FAMILIES, COUNTERS
from tests.api.server import memory_node, serving
from tests.docs.markdown import ROOT

DECLARED = [*COUNTERS, *(name for family in COUNTER_FAMILIES.values() for name, _ in family.series())]
COUNTING = r"effects\.count\b|self\.counters\["
READING = r"""\bcounters(\(\)|["']\])?(\[|\.get\()|harness\.count\("""


def sources(pattern: str, *directories: str) -> Iterator[tuple[str, str]]:
    """Yield the path and the text of each Python file that matches, because parsing all of them is slow."""
    for directory in directories:
        for path in sorted((ROOT / directory).rglob("*.py")):
            text = path.read_text()
            if ("counters" in text or ".count" in text) and re.search(pattern, text):
                yield str(path.relative_to(ROOT)), text


def arguments(call: ast.Call) -> list[ast.expr]:
    return [*call.args, *(keyword.value for keyword in call.keywords)]


def counted_names(source: str) -> Iterator[str]:
    """Yield the names passed to ``effects.count``. A computed one is marked, so it is never declared."""
    callees = ("effects.count", "self.count") if "self.counters[" in source else ("effects.count",)
    for node in ast.walk(ast.parse(source)):
        if isinstance(node, ast.Call) and ast.unparse(node.func).endswith(callees):
            match arguments(node)[0]:
                case ast.Constant(value=str(name)):
                    yield name
                case computed:
                    yield f"not a literal: {ast.unparse(computed)}"


def read_keys(tree: ast.AST) -> Iterator[ast.expr]:
    for node in ast.walk(tree):
        match node:
            case ast.Subscript(value=owner, slice=key) | ast.Call(ast.Attribute(owner, "get"), [key, *_]):
                if re.search(r"\bcounters(\(\)|'\])?$", ast.unparse(owner)):
                    yield key
            case ast.Call(ast.Attribute(owner, "count"), [key]) if ast.unparse(owner).endswith("harness"):
                yield key


def read_patterns(source: str) -> Iterator[str]:
    """Yield the names read directly or through a function of the file, with * for computed parts."""
    tree = ast.parse(source)
    keys = list(read_keys(tree))
    variables = [key for key in keys if isinstance(key, ast.Name)]
    nodes = list(ast.walk(tree)) if variables else []
    positions = {
        function.name: position
        for function in nodes
        if isinstance(function, ast.FunctionDef | ast.AsyncFunctionDef)
        for position, parameter in enumerate(each.arg for each in function.args.args if each.arg != "self")
        if any(key.id == parameter and key in ast.walk(function) for key in variables)
    }
    for node in nodes:
        match node:
            case ast.Call(ast.Name(callee) | ast.Attribute(attr=callee)) if callee in positions:
                keys += arguments(node)[positions[callee] :][:1]
    for key in keys:
        match key:
            case ast.Constant(value=str(name)):
                yield name
            case ast.JoinedStr(parts):
                yield "".join(str(part.value) if isinstance(part, ast.Constant) else "*" for part in parts)


def test_no_name_is_declared_twice() -> None:
    names = [*DECLARED, *COUNTER_FAMILIES]
    assert len(names) == len(set(names))


def test_exactly_the_declared_counters_are_counted() -> None:
    with serving(memory_node()) as server:
        counted = set(json.loads(server.get("/v1/status").body)["counters"])
    counted |= {name for _, source in sources(COUNTING, "kvgossip") for name in counted_names(source)}
    undeclared, unused = sorted(counted - set(DECLARED)), sorted(set(DECLARED) - counted)
    assert not undeclared, f"declare {undeclared} in kvgossip/runtime/telemetry/counters.py"
    assert not unused, f"nothing counts {unused}; count them or remove their declarations"


def test_only_declared_counters_are_read() -> None:
    files = sources(READING, "kvgossip", "bench", "tests")
    reads = [(path, name) for path, source in files for name in read_patterns(source)]
    assert reads
    assert [(path, name) for path, name in reads if not matching(DECLARED, name)] == []


def test_the_dashboard_reads_only_declared_counters() -> None:
    scripts = "".join(path.read_text() for path in (ROOT / "kvgossip/api/ui").glob("*.js"))
    names = set(re.findall(r"\.counters\??\.(\w+)", scripts))
    for destructured in re.findall(r"\{([^{}]*)\} = [\w.]+\.counters\b", scripts):
        names.update(re.findall(r"(?:^|,)\s*(\w+)", destructured))
    assert names
    assert sorted(names - set(DECLARED)) == []


def test_a_computed_name_cannot_pass_as_a_declared_one() -> None:
    source = "self._effects.count('dials', 2); effects.count(dials); text.count('x')"
    assert list(counted_names(source)) == ["dials", "not a literal: dials"]


@pytest.mark.parametrize(
    ("source", "pattern"),
    [
        ("status.counters.get('typo', 0)", "typo"),
        ("status['counters']['typo']", "typo"),
        ("node.counters()[f'{kind}_typo']", "*_typo"),
        ("harness.count('typo')", "typo"),
        ("def total(node, name): return node.counters[name]\ntotal('a', 'typo')", "typo"),
    ],
)
def test_each_form_of_read_is_found(source: str, pattern: str) -> None:
    assert re.search(READING, source)
    assert list(read_patterns(source)) == [pattern]
