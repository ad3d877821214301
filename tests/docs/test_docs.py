"""Mechanical checks of the documentation: cited tests and files exist, and links resolve."""

import ast
import re
from functools import lru_cache
from pathlib import Path

import pytest

from kvgossip.cli.flags.command_settings import commands_of
from tests.docs.markdown import ROOT, anchors, links, read
from tests.simulation.__main__ import build_parser as simulation_parser
from tests.simulation.checkers.dissemination import WritesReachZone
from tests.simulation.mutants import MUTANTS
from tests.simulation.run import CHECKERS
from tests.simulation.world.fault import Fault
from tests.suites import cases

FAULTS_PAGE = read("tests/FAULTS.md")
TESTING_PAGE = read("docs/internals/testing.md")
PAGES = [
    *("README.md", "CHANGELOG.md", "CONTRIBUTING.md", "tests/FAULTS.md"),
    *sorted(str(page.relative_to(ROOT)) for page in ROOT.glob("docs/**/*.md")),
]
SOURCE_SUFFIXES = (".py", ".yaml", ".yml", ".service", ".env", ".sh", ".js", ".html")
NAMED_TESTS = sorted(set(re.findall(r"`(tests/[\w/]+\.py)::(\w+)`", FAULTS_PAGE)))


# -- tests/FAULTS.md ----------------------------------------------------------------------------------------


def test_every_kind_of_fault_of_the_simulator_is_named_and_no_other() -> None:
    named = {
        name
        for drawn in re.findall(r"seeds \(([^)]*)\)", FAULTS_PAGE)
        for name in re.findall(r"`(.+?)`", drawn)
    }
    checkers = {checker.__name__ for checker in CHECKERS}
    assert named - checkers == {fault.value for fault in Fault}


def test_every_mutant_that_is_named_exists() -> None:
    listed = re.findall(r"mutants? ((?:`[\w-]+`(?:, )?)+)", FAULTS_PAGE)
    named = {name for names in listed for name in re.findall(r"`(.+?)`", names)}
    assert named
    assert named <= {mutant.name for mutant in MUTANTS}


@lru_cache(maxsize=1)  # the cases are sorted by file
def parsed(file: str) -> ast.Module:
    return ast.parse(read(file))


@cases(("file", "name"), NAMED_TESTS, quick=2)
def test_every_named_test_exists_and_runs(file: str, name: str) -> None:
    assert Path(file).name.startswith("test_"), f"pytest does not collect {file}"
    module = parsed(file)
    found = [
        node
        for node in module.body
        if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef) and node.name == name
    ]
    assert found, f"{file} has no test {name}"
    assert not never_runs(found[0]), f"{file}::{name} is skipped or expected to fail"
    assert not any(is_unconditional(mark) for mark in marks_of(module)), f"{file} is skipped as a whole"


@pytest.mark.parametrize(
    ("source", "expected"),
    [
        ("@pytest.mark.skip\ndef test(): ...", True),
        ("@pytest.mark.skip(reason='later')\ndef test(): ...", True),
        ("@pytest.mark.xfail(reason='later')\ndef test(): ...", True),
        ("def test():\n    pytest.skip('later')", True),
        ("@pytest.mark.skipif(sys.platform == 'win32', reason='')\ndef test(): ...", False),
        ("@pytest.mark.xfail(sys.platform == 'win32', reason='')\ndef test(): ...", False),
        ("@pytest.mark.parametrize('a', [1])\ndef test(a): ...", False),
    ],
)
def test_a_test_that_never_runs_is_noticed(source: str, expected: bool) -> None:
    function = ast.parse(source).body[0]
    assert isinstance(function, ast.FunctionDef)
    assert never_runs(function) is expected


def never_runs(function: ast.FunctionDef | ast.AsyncFunctionDef) -> bool:
    if any(is_unconditional(decorator) for decorator in function.decorator_list):
        return True
    return any(isinstance(step, ast.Expr) and is_call_of_skip(step.value) for step in function.body)


def is_call_of_skip(node: ast.expr) -> bool:
    return isinstance(node, ast.Call) and ast.unparse(node.func) in ("pytest.skip", "pytest.xfail")


def is_unconditional(mark: ast.expr) -> bool:
    """Return True for ``skip``, for ``xfail`` without a condition, or for a list that contains either."""
    if isinstance(mark, ast.List | ast.Tuple):
        return any(is_unconditional(item) for item in mark.elts)
    name = ast.unparse(mark.func if isinstance(mark, ast.Call) else mark)
    has_condition = isinstance(mark, ast.Call) and (
        mark.args or any(keyword.arg == "condition" for keyword in mark.keywords)
    )
    return name == "pytest.mark.skip" or (name == "pytest.mark.xfail" and not has_condition)


def marks_of(module: ast.Module) -> list[ast.expr]:
    """Return the expressions that a module assigns to ``pytestmark``."""
    return [
        node.value
        for node in module.body
        if isinstance(node, ast.Assign) and ast.unparse(node.targets[0]) == "pytestmark"
    ]


# -- docs/internals/testing.md ------------------------------------------------------------------------


def test_every_checker_that_is_named_exists() -> None:
    named = set(re.findall(r"`((?:[A-Z][a-z]+)+)`", TESTING_PAGE))
    assert named
    assert named <= {checker.__name__ for checker in (*CHECKERS, WritesReachZone)}


def test_every_action_of_the_simulator_that_is_named_exists() -> None:
    named = set(re.findall(r"(?:`|tests\.)simulation ([a-z]+)", TESTING_PAGE))
    assert named
    assert named <= {" ".join(path) for path, _ in commands_of(simulation_parser())}


# -- links -------------------------------------------------------------------------------------------------


@cases("name", PAGES, quick=2)
def test_every_internal_link_resolves(name: str) -> None:
    directory = (ROOT / name).parent
    for link in links(read(name)):
        if "://" in link:
            continue
        target, _, fragment = link.partition("#")
        path = directory / target if target else ROOT / name
        assert path.exists(), f"{name}: {link}"
        if fragment:
            assert fragment in anchors(path.read_text()), f"{name}: {link}"


@pytest.mark.parametrize("name", PAGES)
def test_every_file_of_the_project_that_a_page_names_exists(name: str) -> None:
    for path in re.findall(r"`((?:kvgossip|tests|bench|docker|docs)/[\w./-]*)(?:::\w+)?`", read(name)):
        assert (ROOT / path).exists(), f"{name}: {path}"


@pytest.mark.slow
def test_every_page_that_the_source_names_exists() -> None:
    """Error messages, alerts, comments and tests name pages, and sections of them."""
    sources = [ROOT / name for name in ("Makefile", "compose.yaml", "pyproject.toml")]
    for directory in ("kvgossip", "docker", "bench", "scripts", "tests"):
        sources += [path for path in (ROOT / directory).rglob("*") if path.suffix in SOURCE_SUFFIXES]
    named = {
        found
        for path in sources
        for found in re.findall(r"\b(docs/[\w/-]+\.md)(?:#([\w-]+))?", path.read_text())
    }
    assert any(fragment for _, fragment in named)
    for page, fragment in sorted(named):
        assert (ROOT / page).exists(), page
        assert not fragment or fragment in anchors(read(page)), f"{page}#{fragment}"
