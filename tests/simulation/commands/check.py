"""``simulation check`` and ``mutants``: run seeds, and the mutants that validate their checkers.

Each run is summarized in one line. If an invariant is violated, the command prints the violation, shrinks the
run to a small case that still fails, and prints the command that replays it. Totals over all seeds follow at
the end.

A *window* is one scheduled fault of a run.
"""

import argparse
from collections.abc import Iterator
from pathlib import Path
from typing import TYPE_CHECKING

from kvgossip.cli.flags.arguments import Commands
from kvgossip.cli.lab.sim import add_jobs
from kvgossip.terminal.exit_code import CommandError, ExitCode
from tests.simulation import COMMAND
from tests.simulation.commands import jobs

if TYPE_CHECKING:
    from collections.abc import Sequence

    from tests.simulation.case import Report
    from tests.simulation.mutants.runner import MutantResult
    from tests.simulation.sweeps import SavedResult, Totals

MUTANTS_PAGE = "reports/mutants.md"
RESULTS = "reports/seeds.json"
REPORT = "reports/seeds.md"
REPORT_SEEDS = 20
"""The report is written again after this many seeds, so a sweep that is interrupted leaves one too."""


def add_actions(actions: Commands) -> None:
    check = actions.add_parser(
        "check",
        help="simulate random faults and check the guarantees; exits with code 1 on a violation",
        epilog="example: python -m tests.simulation check --seeds 100 -j 2",
    )
    jobs.add_arguments(check, seed_count=25)
    check.add_argument(
        "--windows",
        type=_numbers,
        metavar="N,N",
        help="inject only these faults of each seed, by number, or none",
    )
    check.add_argument(
        "--clients", type=_numbers, metavar="N,N", help="run only these clients of each seed, by number"
    )
    check.add_argument("--writes", type=int, metavar="N", help="the number of writes per client")
    check.add_argument(
        "--history", action="store_true", help="switch history on in each run, and check its guarantees too"
    )
    check.add_argument(
        "--pinned",
        action="store_true",
        help="omit reads with copies, to replay the seed of a mutant",
    )
    check.add_argument(
        "--report", action="store_true", help=f"write the totals to {REPORT} and {RESULTS} during the run"
    )
    check.add_argument(
        "--keep",
        type=Path,
        metavar="FILE",
        help="save results in FILE, and skip the seeds that it already contains",
    )
    check.add_argument("--trace", action="store_true", help="print every event of each run; uses one process")
    check.set_defaults(run=run_check)
    mutants = actions.add_parser(
        "mutants",
        help="inject known bugs one at a time, and report which checker catches each",
        epilog="example: python -m tests.simulation mutants kvgossip/replica/replica.py -j 2",
    )
    mutants.add_argument(
        "files", nargs="*", metavar="FILE", help="run only the mutants of these source files or directories"
    )
    add_jobs(mutants)
    table = mutants.add_mutually_exclusive_group()
    table.add_argument(
        "--replay",
        action="store_true",
        help="run only the seed in each mutant's definition, and require the checker that it names",
    )
    table.add_argument(
        "--out",
        type=Path,
        metavar="FILE",
        help=f"the output file for the table (default: {MUTANTS_PAGE}, but only if all mutants run)",
    )
    mutants.set_defaults(run=run_mutants)


def run_check(arguments: argparse.Namespace) -> ExitCode:
    if arguments.mutant is not None:
        return jobs.run_mutated(arguments, "trace", "writes", "windows", "clients", "history", "pinned")
    from tests.simulation.sweeps import Totals

    totals, elapsed_s, commits = Totals(), 0.0, dict[str, None]()
    for report, commit, seconds in _with_progress(_results(arguments), arguments.seeds):
        totals.add(report)
        elapsed_s += seconds
        commits[commit] = None
        if report.violation is not None:
            _explain_violation(report)
        if arguments.report and (
            totals.seed_count % REPORT_SEEDS == 0 or totals.seed_count == arguments.seeds
        ):
            _write_report(arguments, totals, ", ".join(commits), elapsed_s)
    print(totals.text(elapsed_s))
    return ExitCode.FAILURE if totals.failed_count else ExitCode.OK


def run_mutants(arguments: argparse.Namespace) -> ExitCode:
    """Test the checkers with mutants, which are known bugs. Fail if any mutant goes undetected."""
    from concurrent.futures import ThreadPoolExecutor

    from tests.simulation.mutants.runner import mutants_of, table, try_mutant
    from tests.simulation.world.mutant import Mutant, MutantError

    def attempt(mutant: Mutant) -> MutantResult | MutantError:
        try:
            return try_mutant(mutant, 1) if arguments.replay else try_mutant(mutant)
        except MutantError as error:
            return error

    try:
        mutants = mutants_of(arguments.files)
    except MutantError as error:
        raise CommandError(str(error)) from None
    results: list[MutantResult] = []
    broken = []
    with ThreadPoolExecutor(max(1, arguments.jobs)) as pool:  # each runs in its own process
        for mutant, result in zip(mutants, pool.map(attempt, mutants), strict=True):
            if isinstance(result, MutantError):
                broken.append(mutant.name)
                print(f"{mutant.name}: ERROR: {result}", flush=True)
            else:
                results.append(result)
                print(_mutant_line(result), flush=True)
    if broken:
        raise CommandError(f"these mutants did not run; update them to fit the code: {', '.join(broken)}")
    if arguments.replay:
        if changed := [
            outcome.mutant.name for outcome in results if outcome.invariant != outcome.mutant.invariant
        ]:
            raise CommandError(
                f"not caught as recorded: {', '.join(changed)}; omit --replay to search again,"
                " and update first_seed in their definitions"
            )
    elif arguments.out or not arguments.files:
        out = arguments.out or Path(MUTANTS_PAGE)
        out.parent.mkdir(parents=True, exist_ok=True)
        out.write_text(table(results))
    survivors = [outcome.mutant.name for outcome in results if outcome.invariant is None]
    caught_count = len(results) - len(survivors)
    print(
        f"{caught_count} of {len(results)} mutants were caught" if results else "these files have no mutants"
    )
    return ExitCode.FAILURE if survivors else ExitCode.OK


def _results(arguments: argparse.Namespace) -> Iterator[SavedResult]:
    """Yield the result of each seed in order, running only those that ``--keep`` has not saved."""
    import time

    from tests.simulation.sweeps import SavedResult, load_results, save_result
    from tests.simulation.world.mutant import PACKAGE

    saved = {} if arguments.keep is None else load_results(arguments.keep)
    seeds = range(arguments.first, arguments.first + arguments.seeds)
    reports = _reports(arguments, [seed for seed in seeds if seed not in saved])
    commit, last_s = _commit(PACKAGE), time.monotonic()
    for seed in seeds:
        if seed in saved:
            yield saved[seed]
            continue
        report, now_s = next(reports), time.monotonic()
        print(_line(report), flush=True)
        result = SavedResult(report, commit, now_s - last_s)
        last_s = now_s
        if arguments.keep is not None and report.violation is None:
            save_result(arguments.keep, result)
        yield result


def _reports(arguments: argparse.Namespace, seeds: Sequence[int]) -> Iterator[Report]:
    """Simulate each seed, in parallel if requested, and yield the reports in order."""
    from tests.simulation.case import Case
    from tests.simulation.run import run_case

    cases = [
        Case(
            seed,
            windows=arguments.windows,
            clients=arguments.clients,
            writes_each=arguments.writes,
            has_history=arguments.history,
            is_pinned=arguments.pinned,
        )
        for seed in seeds
    ]
    if arguments.trace or (arguments.jobs <= 1 and arguments.scheduler is None):
        for case in cases:
            yield run_case(case, print if arguments.trace else None)
        return
    with jobs.open_executor(arguments) as executor:
        yield from executor.map(run_case, cases)


def _write_report(arguments: argparse.Namespace, totals: Totals, commits: str, real_s: float) -> None:
    import json
    import os
    import platform
    from datetime import UTC, datetime

    from tests.simulation.sweeps import page

    command = f"{COMMAND} check --first {arguments.first} --seeds {arguments.seeds} -j {arguments.jobs}"
    command += " --history" * arguments.history
    environment: dict[str, object] = {
        "date": datetime.now(UTC).strftime("%Y-%m-%d"),
        "commit": commits,
        "cores": os.cpu_count(),
        "python": platform.python_version(),
        "kernel": platform.release(),
    }
    figures = totals.summary(command, environment, real_s)
    for name, text in ((RESULTS, json.dumps(figures, indent=1) + "\n"), (REPORT, page(figures))):
        Path(name).parent.mkdir(parents=True, exist_ok=True)
        Path(name).write_text(text)


def _commit(directory: Path) -> str:
    """The commit of the checkout that the package runs from; ``unknown`` if it runs from elsewhere."""
    import subprocess

    command = ["git", "-C", str(directory), "rev-parse", "--short=10", "HEAD"]
    try:
        return subprocess.run(command, capture_output=True, text=True, check=True).stdout.strip()
    except OSError, subprocess.CalledProcessError:
        return "unknown"


def _with_progress(results: Iterator[SavedResult], count: int) -> Iterator[SavedResult]:
    import sys

    if not sys.stderr.isatty():
        yield from results
        return
    from rich.console import Console
    from rich.progress import track

    yield from track(results, "seeds", total=count, console=Console(stderr=True))


def _explain_violation(report: Report) -> None:
    """Print the violation, and a shrunk case that still reproduces it."""
    from tests.simulation.mutants.runner import is_programming_error
    from tests.simulation.shrink import command, shrink

    assert report.violation is not None
    if is_programming_error(report.violation):
        print(f"  ERROR in the code, not a finding of a checker: {report.violation.detail}", flush=True)
    else:
        print(f"  {report.violation.invariant} is broken: {report.violation.detail}", flush=True)
    shrunk = shrink(report)
    assert shrunk.violation is not None
    print(f"  again: {command(report.case)}")
    if shrunk.case != report.case:
        print(f"  small: {command(shrunk.case)}")
        print(
            f"    {shrunk.operation_count} writes, {_faults(shrunk)}: {shrunk.violation.detail}", flush=True
        )


def _numbers(text: str) -> tuple[int, ...]:
    return () if text == "none" else tuple(map(int, text.split(",")))


def _line(report: Report) -> str:
    """Summarize a run in one line. ``case.py`` defines the fields of the report.

    The *core* is the subset of nodes that is healed first, and must converge while the others stay broken.
    "Settled" means converged. A write is *erased* if an operator deleted the last disk that held it, and
    *lost* if it lost a last-write-wins conflict. The *trace* is a hash of all events.
    """
    state = "ok    " if report.violation is None else "BROKEN"
    zones = f" in {report.zone_count} zones" if report.zone_count else ""
    history = f" {report.recorded_count} recorded, {report.lost_count} lost," * report.case.has_history
    return (
        f"seed {report.case.seed} {state} {report.node_count} nodes{zones}, {report.operation_count} writes"
        f" ({report.concurrent_count} concurrent, {report.conditional_count} conditional,"
        f" {report.covering_delete_count} deletes of a value, {report.alone_count} on an isolated node,"
        f" {report.erased_count} erased), {report.read_count} reads,{history}"
        f" {report.broken_exchange_count} anti-entropy rounds aborted; {_faults(report)};"
        f" {report.simulated_s:.0f} s simulated, a core of {report.core_count} converged in"
        f" {report.core_settled_s:.1f} s (reads agreed in {report.core_reads_s:.1f} s),"
        f" all {report.settled_s:.1f} s after the heal;"
        f" {report.partial_round_count} GC rounds left a member out;"
        f" {report.hot_version_count} hot versions; trace {report.trace[:8]}"
    )


def _faults(report: Report) -> str:
    return " ".join(f"{fault.value} {count}" for fault, count in report.injected.items()) or "no faults"


def _mutant_line(outcome: MutantResult) -> str:
    """Say which invariant caught a mutant, and name the expected invariant if that was another one."""
    name = outcome.mutant.name
    if outcome.invariant is None:
        return f"{name}: SURVIVED {outcome.seed} seeds in {outcome.seconds:.1f} s"
    note = "" if outcome.invariant == outcome.mutant.invariant else f" (aimed at {outcome.mutant.invariant})"
    return f"{name}: caught by {outcome.invariant}{note} with seed {outcome.seed} in {outcome.seconds:.1f} s"
