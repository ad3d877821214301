"""Check simulated replication lag and traffic against a table, or write or compare tables.

Exits with 1 if a figure is materially worse, and with 2 if an option or a table is unusable.
"""

import argparse
import sys
from collections.abc import Sequence
from functools import partial
from pathlib import Path

from bench.lag.combinations import ALL, Combination, select_pairwise
from bench.lag.regressions import CHECK_SEED_COUNT, Measure, build_table, compare_tables, find_regressions
from bench.lag.simulation import Figures
from bench.lag.table import Table, TableError, format_rows, read_table, write_table
from bench.lag.workers import measure_all

TABLE = Path(__file__).with_name("table.txt")


def main(arguments: list[str]) -> None:
    parser = _make_parser()
    options = parser.parse_args(arguments)
    if min(options.jobs, options.seeds) < 1:
        parser.error("--jobs and --seeds must be at least 1")
    selected = select_pairwise() if options.pairwise else ALL
    if options.only:
        for values in options.only:
            if not any(_matches(each, values) for each in selected):
                parser.error(f"no combination has the values '{values}'")
        selected = [each for each in selected if any(_matches(each, values) for values in options.only)]
    measure = partial(_measure, jobs=options.jobs)
    build = partial(build_table, measure, selected, seed=options.seed, seed_count=options.seeds)
    try:
        if options.print:
            print(format_rows(build()), end="")
        elif options.write:
            options.table.touch()  # to fail before the measurement
            kept = {} if selected == ALL else read_table(options.table)
            write_table(options.table, kept | build())
        elif options.compare:
            old, new = map(read_table, options.compare)
            _compare(old, new, selected)
        else:
            _check(measure, read_table(options.table), selected, options.seed)
    except (OSError, TableError) as error:
        parser.exit(2, f"{error}\n")


def _make_parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(prog="python -m bench lag", description=__doc__)
    mode = parser.add_mutually_exclusive_group().add_argument
    mode("--write", action="store_true", help="rewrite the selected rows of the table")
    mode("--print", action="store_true", help="measure and print the selected rows")
    mode("--compare", nargs=2, type=Path, metavar=("OLD", "NEW"), help="compare the medians of two tables")
    add = parser.add_argument
    add("--table", type=Path, default=TABLE, metavar="FILE", help="default: bench/lag/table.txt")
    add("--pairwise", action="store_true", help="select CI's combinations, which cover every pair of values")
    add("--only", action="append", metavar="VALUES", help="select by values, as in '7 400ms'; repeatable")
    add("--seed", type=int, default=1, help="the first seed (default: 1)")
    add("--seeds", type=int, default=3, help="the minimum number of seeds for a new row (default: 3)")
    add("-j", "--jobs", type=int, default=1, help="the number of processes (default: 1)")
    return parser


def _matches(combination: Combination, values: str) -> bool:
    return set(values.split()) <= set(combination)


def _measure(combinations: Sequence[Combination], seed: int, *, jobs: int) -> dict[Combination, Figures]:
    if combinations:
        print(f"seed {seed}: simulating {len(combinations)} of {len(ALL)} combinations", file=sys.stderr)
    return measure_all(combinations, seed, jobs=jobs)


def _check(measure: Measure, table: Table, selected: list[Combination], seed: int) -> None:
    for combination in selected:
        if not table.get(combination):
            raise TableError(f"the table lacks '{combination}'; run `make lag-table`")
    regressions = find_regressions(measure, {each: table[each] for each in selected}, seed=seed)
    for regression in regressions:
        print(f"FAILED {regression} or more, with each of {CHECK_SEED_COUNT} seeds")
    print(f"{len({each.combination for each in regressions})} of {len(selected)} combinations got worse")
    if regressions:
        print("If that is intended, run `make lag-table`, and give the reason in the commit.")
        sys.exit(1)


def _compare(old: Table, new: Table, selected: list[Combination]) -> None:
    old = {each: old[each] for each in selected if each in old and each in new}
    if not old:
        raise TableError("the tables have no selected combination in common")
    regressions = compare_tables(old, new)
    for regression in regressions:
        print(regression)
    worse = {each.combination for each in regressions}
    better = {each.combination for each in compare_tables(new, old)} - worse
    print(f"{len(worse)} of {len(old)} combinations got worse, and {len(better)} better")
    if regressions:
        sys.exit(1)
