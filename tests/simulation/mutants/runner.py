"""Mutation testing: runs the simulator against deliberate bugs, each of which it must catch.

For each mutant, the package is mirrored in a temporary directory with one piece of source replaced. A
subprocess then runs seeds against the copy until a checker reports a violation. The search starts at the
mutant's ``first_seed``, so it normally takes a single run.
"""

import json
import os
import re
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from tests.simulation import MUTANT_VARIABLE
from tests.simulation.case import Case
from tests.simulation.experiment_runner import run_experiment
from tests.simulation.history.mutants import EXPERIMENT as HISTORY
from tests.simulation.mutants import MUTANTS
from tests.simulation.run import run_case
from tests.simulation.world.checker import Violation
from tests.simulation.world.mutant import PACKAGE, TESTS, Mutant, MutantError

SEEDS_MAX = 200
MUTANT_S_MAX = 7_200
_PROGRAMMING_ERROR = re.compile(
    r"(Name|UnboundLocal|Attribute|Type|Import|ModuleNotFound|Syntax|Indentation)Error: "
)
# Modules are never garbage, and scanning them for cycles would take a quarter of a subprocess's start.
_IMPORT_RUNNER = f"import gc; gc.disable(); from {__name__} import search_seeds; gc.freeze(); gc.enable()"


@dataclass(frozen=True, slots=True)
class MutantResult:
    """The result of testing a mutant. ``invariant`` is None if it survived all seeds."""

    mutant: Mutant
    invariant: str | None
    seed: int
    seconds: float


def mutants_of(names: Sequence[str]) -> list[Mutant]:
    """The mutants of these files or directories, or all if none is named. Raises ``MutantError``.

    A name is relative to the working directory, or to the package as in the table.
    """
    paths = [(Path(name) if Path(name).exists() else PACKAGE / name).resolve() for name in names]
    for name, path in zip(names, paths, strict=True):
        if not path.exists():
            raise MutantError(f"{name}: no such file or directory")
    package = PACKAGE.resolve()
    return [
        mutant for mutant in MUTANTS if not paths or any(map((package / mutant.path).is_relative_to, paths))
    ]


def is_programming_error(violation: Violation) -> bool:
    """Return True if a run ended with an exception that a stale name or signature causes.

    Cluster runs report every exception as a violation, so that a sweep can shrink the seed and continue. For
    a mutant, such an exception means that its replacement text no longer fits the code, and must not count as
    a catch. Named experiments need no such test, because ``run_experiment`` lets these exceptions propagate.
    """
    return violation.invariant == "Invariants" and _PROGRAMMING_ERROR.match(violation.detail) is not None


def search_seeds(experiment: str | None, seeds: int, first: int) -> None:
    """Run seeds until the first violation, and print it as JSON. Runs in the mutant's subprocess."""
    for seed in range(first, first + seeds):
        if experiment is None or experiment == HISTORY:
            violation = run_case(Case(seed, has_history=experiment == HISTORY, is_pinned=True)).violation
        else:
            violation = run_experiment(experiment, seed).violation
        if violation is not None:
            if is_programming_error(violation):
                sys.exit(violation.detail)
            print(json.dumps([seed, violation.invariant]))
            return
    print(json.dumps([seeds, None]))


@contextmanager
def mutated_package(mutant: Mutant) -> Iterator[tuple[str, dict[str, str]]]:
    """Create a mutated copy of the package, and yield the directory and environment to run it."""
    source = mutant.source()
    with tempfile.TemporaryDirectory(prefix="kvgossip-mutant-") as directory:
        # Only the directories that lead to the mutated file are real. All else links to the original,
        # including the cached bytecode, which Python ignores for a file with another modification time.
        original, copy = mutant.package, Path(directory) / mutant.package.name
        for name in Path(mutant.path).parts:
            copy.mkdir()
            for sibling in original.iterdir():
                if sibling.name != name:
                    (copy / sibling.name).symlink_to(sibling)
            original, copy = original / name, copy / name
        copy.write_text(source)
        path = os.pathsep.join(filter(None, [directory, os.environ.get("PYTHONPATH"), str(TESTS.parent)]))
        variables = {"PYTHONPATH": path, "PYTHONDONTWRITEBYTECODE": "1", MUTANT_VARIABLE: mutant.name}
        yield directory, os.environ | variables


def try_mutant(mutant: Mutant, seeds: int = SEEDS_MAX) -> MutantResult:
    """Run a mutant until it is caught, or ``seeds`` seeds have passed. Raises ``MutantError``."""
    started_s = time.monotonic()
    call = f"search_seeds({mutant.experiment!r}, {seeds}, {mutant.first_seed})"
    command = [sys.executable, "-c", f"{_IMPORT_RUNNER}; {call}"]
    with mutated_package(mutant) as (directory, environment):
        try:
            process = subprocess.run(
                command, env=environment, cwd=directory, capture_output=True, text=True, timeout=MUTANT_S_MAX
            )
        except subprocess.TimeoutExpired:
            raise MutantError(f"mutant {mutant.name} ran for more than {MUTANT_S_MAX} s") from None
    if process.returncode != 0:
        raise MutantError(f"mutant {mutant.name} did not run: {process.stderr[-2_000:]}")
    seed, invariant = json.loads(process.stdout)
    return MutantResult(mutant, invariant, seed, time.monotonic() - started_s)


def table(results: list[MutantResult]) -> str:
    lines = [
        "# Mutants",
        "",
        "A checker that cannot fail proves nothing. Each row is a one-line bug that is planted in a copy of",
        f"the package. The simulator then runs up to {SEEDS_MAX} seeds against it, until a checker reports a",
        "violation. `python -m tests.simulation mutants` generates this page.",
        "",
        "To reproduce a row, run `python -m tests.simulation check --pinned` with",
        "`--mutant NAME --first SEED --seeds 1`. If the row names an experiment in parentheses, pass it to",
        "`members`, `datatypes`, `bootstrap` or `progress` instead of `check --pinned`, and for `history`",
        "add `--history`. `tests.simulation.mutants` and the modules that it imports show the exact change",
        "of each mutant.",
        "",
        "| mutant | file | caught by | seed | seconds |",
        "|---|---|---|---|---|",
    ]
    for result in results:
        mutant = result.mutant
        checker, seed = (result.invariant, str(result.seed)) if result.invariant else ("**nobody**", "–")
        name = mutant.name if mutant.experiment is None else f"{mutant.name} ({mutant.experiment})"
        lines.append(f"| {name} | `{mutant.path}` | {checker} | {seed} | {result.seconds:.1f} |")
    return "\n".join([*lines, ""])
