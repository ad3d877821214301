"""Find conditions that no test needs: drop each operand of ``and`` and ``or`` in turn, and run the tests.

    python scripts/drop_conditions.py kvgossip/replica/gossip kvgossip/replica/gc/agreement.py:292
    python scripts/drop_conditions.py --changed main -- -m '' tests/replica/repair

Arguments after ``--`` go to pytest. The exit code is 1 if an operand *survives*, which means that the tests
pass without it. Assertions and ``check_invariants`` methods are not examined.

No file is modified. The modules are rewritten as they are imported, so that each operand can be switched off.
A first run records the tests in which dropping an operand would change the value of its expression. For each
operand, a forked process then runs only those tests, the fastest first, until one fails.

The first run evaluates operands that short-circuiting would skip, and so assumes that they have no side
effects. Code that a test runs in another interpreter is not rewritten.
"""

import argparse
import ast
import multiprocessing
import os
import re
import resource
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from importlib.abc import MetaPathFinder
from importlib.machinery import ModuleSpec, PathFinder, SourceFileLoader
from pathlib import Path
from types import CodeType, FrameType, ModuleType
from typing import NamedTuple

import pytest

DEFAULT_TESTS = ["tests/replica"]
MEMORY_BYTES_MAX = 4 << 30
"""Without an operand, a loop may never end. This limit and the next two turn that into a failed test."""
SLOWDOWN_MAX = 5
EXTRA_CPU_S = 5

Lines = dict[Path, set[int] | None]
"""The lines to examine in each file. None stands for all lines."""


@dataclass(frozen=True)
class Operand:
    path: Path
    line: int
    text: str

    def __str__(self) -> str:
        return f"{os.path.relpath(self.path)}:{self.line}: {self.text}"


# -- choosing the lines


def named_lines(names: Sequence[str]) -> Lines:
    """Parse ``DIRECTORY``, ``FILE`` and ``FILE:LINE``. Raises ``ValueError`` for anything else."""
    lines: Lines = {}
    for name in names:
        file, _, line = name.partition(":")
        path = Path(file).resolve()
        if not path.exists() or (line and not (line.isdigit() and path.is_file())):
            raise ValueError(f"'{name}' is not a directory, a file or FILE:LINE")
        if not line:
            lines |= dict.fromkeys(sorted(path.rglob("*.py")) if path.is_dir() else [path])
        elif (numbers := lines.setdefault(path, set())) is not None:
            numbers.add(int(line))
    return lines


def changed_lines(revision: str) -> Lines:
    """Return the package's lines that differ from ``revision``. Raises ``ValueError`` if git fails."""

    def git(*arguments: str) -> str:
        result = subprocess.run(["git", *arguments, "--", "kvgossip/*.py"], capture_output=True, text=True)
        if result.returncode:
            raise ValueError(f"cannot compare with '{revision}': {result.stderr.strip()}")
        return result.stdout

    lines = named_lines(git("ls-files", "--others", "--exclude-standard").splitlines())
    diff = git(
        "diff", "--unified=0", "--no-prefix", "--no-color", "--no-ext-diff", "--diff-filter=d", revision
    )
    for section in diff.split("\n+++ ")[1:]:
        hunks = re.findall(r"^@@ \S+ \+(\d+)(?:,(\d+))? @@", section, re.MULTILINE)
        lines[Path(section.partition("\n")[0]).resolve()] = {
            int(start) + offset for start, count in hunks for offset in range(int(count or 1))
        }
    return lines


# -- rewriting the modules


class Switch:
    """The state that the rewritten modules share, under the global name ``_switch``."""

    def __init__(self) -> None:
        self.dropped: int | None = None
        """The index of the operand that is switched off, or None in the first run."""
        self.decisive: set[int] = set()
        """The operands whose absence would have changed a value in the current test."""

    def observe(self, index: int, value: object, is_or: bool, rest: Callable[[], object] | None) -> object:
        """Return an operand's ``value``. ``rest`` evaluates the operands after it, if that is possible."""
        if self.dropped is None and index not in self.decisive and bool(value) == is_or:
            try:
                is_decisive = rest is None or rest() != value
            except Exception:  # the operand guards the rest, as in ``x is not None and x.y``
                is_decisive = True
            if is_decisive:
                self.decisive.add(index)
        return value


class Rewriter(ast.NodeTransformer):
    """Turns ``a and b`` into ``b if DROPPED == 0 else a if DROPPED == 1 else observe(a) and observe(b)``."""

    def __init__(self, path: Path, lines: set[int] | None, operands: list[Operand]) -> None:
        self._path = path
        self._lines = lines
        self._operands = operands

    def visit_Assert(self, node: ast.Assert) -> ast.AST:
        return node

    def visit_FunctionDef(self, node: ast.FunctionDef) -> ast.AST:
        return node if node.name == "check_invariants" else self.generic_visit(node)

    def visit_BoolOp(self, node: ast.BoolOp) -> ast.AST:
        originals = [Operand(self._path, value.lineno, ast.unparse(value)) for value in node.values]
        lines = range(node.lineno, (node.end_lineno or node.lineno) + 1)
        self.generic_visit(node)
        if self._lines is not None and self._lines.isdisjoint(lines):
            return node
        is_or = isinstance(node.op, ast.Or)
        join = (" or " if is_or else " and ").join
        texts = [f"({ast.unparse(value)})" for value in node.values]
        variants, observed = [], []
        for position, text in enumerate(texts):
            index = len(self._operands)
            self._operands.append(originals[position])
            before, after = texts[:position], texts[position + 1 :]
            variants.append(f"({join(before + after)}) if _switch.dropped == {index} else ")
            rest = f"lambda: {join(after)}" if after and not re.search(r"await|yield", join(after)) else None
            observed.append(f"_switch.observe({index}, {text}, {is_or}, {rest})")
        rewritten = ast.parse("".join(variants) + f"({join(observed)})", mode="eval").body
        for inner in ast.walk(rewritten):
            ast.copy_location(inner, node)
        return rewritten


class Importer(MetaPathFinder):
    def __init__(self, lines: Lines) -> None:
        self.switch = Switch()
        self.operands: list[Operand] = []
        self._code: dict[Path, CodeType] = {}
        for path, numbers in lines.items():
            tree = Rewriter(path, numbers, self.operands).visit(ast.parse(path.read_bytes()))
            self._code[path] = compile(tree, path, "exec")

    def find_spec(
        self, name: str, path: Sequence[str] | None, target: ModuleType | None = None
    ) -> ModuleSpec | None:
        spec = PathFinder.find_spec(name, path)
        if spec is None or spec.origin is None or Path(spec.origin).resolve() not in self._code:
            return None
        code, switch = self._code[Path(spec.origin).resolve()], self.switch

        class Loader(SourceFileLoader):
            def exec_module(self, module: ModuleType) -> None:
                vars(module)["_switch"] = switch
                exec(code, vars(module))

        spec.loader = Loader(name, spec.origin)
        return spec


# -- running the tests


class Result(NamedTuple):
    cpu_s: float
    test: int
    has_failed: bool
    decisive: set[int]


class Runner:
    """A pytest plugin that replaces the test loop. Every test runs in a fork of the collecting process."""

    current: Runner

    def __init__(self, importer: Importer, *, jobs: int, budget_s: float) -> None:
        self._switch = importer.switch
        self._operands = importer.operands
        self._jobs = jobs
        self._budget_s = budget_s
        self._tests: Sequence[pytest.Item] = ()
        self._results: list[Result] = []
        self._has_failed = False
        self.survivor_count: int | None = None
        """None until all operands have been tried."""

    def pytest_collectreport(self, report: pytest.CollectReport) -> None:
        if report.failed:
            print(report.longreprtext, file=sys.stderr)

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        self._has_failed |= report.failed

    def pytest_runtestloop(self, session: pytest.Session) -> bool:
        if session.testsfailed or not session.items:
            return True
        Runner.current, self._tests = self, session.items
        print(f"Running {len(self._tests)} tests with all {len(self._operands)} operands", flush=True)
        context = multiprocessing.get_context("fork")
        with context.Pool(self._jobs) as pool:
            for results in pool.imap_unordered(_record, self._tests_by_file()):
                self._results += results
        for result in self._results:
            if result.has_failed:
                print(f"ignored, because it fails with all operands: {self._tests[result.test].nodeid}")
        self._results = sorted(result for result in self._results if not result.has_failed)
        survivor_count = 0
        with context.Pool(self._jobs, maxtasksperchild=1) as pool:
            verdicts = pool.imap(_drop, range(len(self._operands)))
            for operand, (is_caught, detail) in zip(self._operands, verdicts, strict=True):
                survivor_count += not is_caught
                print(f"{'caught  ' if is_caught else 'SURVIVED'} {operand}  [{detail}]", flush=True)
        print(f"{survivor_count} of {len(self._operands)} operands survived")
        self.survivor_count = survivor_count
        return True

    def record(self, tests: list[int]) -> list[Result]:
        return list(self._run(tests, cpu_s_max=0))

    def drop(self, operand: int) -> tuple[bool, str]:
        """Return whether some test fails without ``operand``, and which one, or how many passed."""
        relevant = [result for result in self._results if operand in result.decisive]
        if not relevant:
            return False, "it changes no value in any test"
        chosen, spent_s = [], 0.0
        for result in relevant:
            if spent_s < self._budget_s:
                chosen.append(result)
                spent_s += result.cpu_s
        self._switch.dropped = operand
        resource.setrlimit(resource.RLIMIT_AS, (MEMORY_BYTES_MAX, MEMORY_BYTES_MAX))
        cpu_s_max = SLOWDOWN_MAX * chosen[-1].cpu_s + EXTRA_CPU_S
        for result in self._run([result.test for result in chosen], cpu_s_max=cpu_s_max):
            if result.has_failed:
                return True, self._tests[result.test].nodeid
        return False, f"ran {len(chosen)} of the {len(relevant)} tests in which it changes a value"

    def _tests_by_file(self) -> list[list[int]]:
        files: dict[Path, list[int]] = {}
        for index, test in enumerate(self._tests):
            files.setdefault(test.path, []).append(index)
        return list(files.values())

    def _run(self, indexes: list[int], *, cpu_s_max: float) -> Iterator[Result]:
        """Run tests one by one, each for at most ``cpu_s_max`` unless that is 0."""
        tests = [self._tests[index] for index in indexes]
        signal.signal(signal.SIGPROF, _fail_for_time)
        for index, test, next_test in zip(indexes, tests, [*tests[1:], None], strict=True):
            self._switch.decisive, self._has_failed = set(), False
            started_s = time.process_time()
            signal.setitimer(signal.ITIMER_PROF, cpu_s_max)
            test.ihook.pytest_runtest_protocol(item=test, nextitem=next_test)
            signal.setitimer(signal.ITIMER_PROF, 0)
            yield Result(time.process_time() - started_s, index, self._has_failed, self._switch.decisive)


def _record(tests: list[int]) -> list[Result]:  # a pool cannot pickle the runner, so its workers inherit it
    return Runner.current.record(tests)


def _drop(operand: int) -> tuple[bool, str]:
    return Runner.current.drop(operand)


def _fail_for_time(number: int, frame: FrameType | None) -> None:
    pytest.fail("the test does not end")


def main(arguments: list[str]) -> int:
    split = arguments.index("--") if "--" in arguments else len(arguments)
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    source = parser.add_mutually_exclusive_group(required=True)
    source.add_argument(
        "sources", nargs="*", default=[], metavar="SOURCE", help="DIRECTORY, FILE or FILE:LINE"
    )
    source.add_argument("--changed", metavar="REVISION", help="the lines that differ from this git revision")
    parser.add_argument("-j", "--jobs", type=int, default=os.cpu_count() or 1, help="parallel processes")
    parser.add_argument("--budget", type=float, default=20, help="CPU seconds of tests per operand (20)")
    options = parser.parse_args(arguments[:split])
    try:
        importer = Importer(
            changed_lines(options.changed) if options.changed else named_lines(options.sources)
        )
    except ValueError as error:
        parser.error(str(error))
    if not importer.operands:
        print("These lines have no `and` or `or`.")
        return 0
    sys.meta_path.insert(0, importer)
    runner = Runner(importer, jobs=options.jobs, budget_s=options.budget)
    # The terminal plugin stays loaded for its options, but reports nothing.
    quiet = ["--tb=no", "--timeout=0", "-p", "no:cacheprovider", "-p", "no:terminalreporter"]
    pytest.main([*quiet, *(arguments[split + 1 :] or DEFAULT_TESTS)], plugins=[runner])
    if runner.survivor_count is None:
        print("No operand was tried, because pytest could not collect the tests.", file=sys.stderr)
        return 2
    return 1 if runner.survivor_count else 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
