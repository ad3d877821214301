"""Every test belongs to a suite, however the cases are divided."""

import re
import subprocess
import sys
from collections import Counter
from pathlib import Path

import pytest

from tests.cli.processes import ROOT

pytestmark = pytest.mark.long

SAMPLED = "@pytest.mark.sampled(2)\n@pytest.mark.parametrize('n', range(7))\ndef test(n): ..."
LONG = "pytestmark = pytest.mark.long\ndef test(): ..."
GRIDS = """
from pytest import mark, param

seeds = mark.parametrize("seed", range(9))
faults = mark.parametrize("fault", ["loss", "crash", None, True])

@seeds
def test_quick(seed): ...

@mark.sampled(3)
@seeds
def test_sampled(seed): ...

@mark.long
def test_plain(): ...

@mark.long
@seeds
def test_seeds(seed): ...

@mark.long
@seeds
@faults
def test_faults(fault, seed): ...

@mark.long
@mark.kinds("status")
@mark.parametrize("status", [400, 404, 500])
@seeds
def test_kinds(status, seed): ...

@mark.long
@mark.every_case
@seeds
def test_exempt(seed): ...

@mark.long
@mark.parametrize("size", [1, 2, *(param(size, marks=mark.extended) for size in range(3, 9))])
def test_chosen(size): ...
"""
IN_CI = "long and not extended"


def collect(folder: Path, markers: str, *options: str) -> set[str]:
    command = [sys.executable, "-m", "pytest", "-c", "pyproject.toml", "-p", "tests.conftest"]
    flags = ["--collect-only", "--rootdir", folder, "-m", markers, *options, folder]
    output = subprocess.check_output([*command, *flags], cwd=ROOT, text=True)
    return {line for line in output.splitlines() if "::" in line}


def test_the_slow_suites_run_exactly_what_the_quick_suite_leaves_out(tmp_path: Path) -> None:
    (tmp_path / "test_sampled.py").write_text(f"import pytest\n{SAMPLED}\n")
    (tmp_path / "test_long.py").write_text(f"import pytest\n{LONG}\n")
    quick, long = collect(tmp_path, "not long and not faults"), collect(tmp_path, "long")
    assert (len(quick), len(long), len(quick | long)) == (2, 6, 8)


def count_by_test(cases: set[str]) -> Counter[str]:
    return Counter(re.search(r"::test_(\w+)", case)[1] for case in cases)


def test_ci_runs_every_test_and_kind_and_the_extended_suite_runs_the_rest(tmp_path: Path) -> None:
    (tmp_path / "test_grids.py").write_text(GRIDS)
    kept, extended = collect(tmp_path, IN_CI), collect(tmp_path, "extended")
    assert count_by_test(kept) == Counter(sampled=1, plain=1, seeds=2, faults=4, kinds=3, exempt=9, chosen=2)
    assert count_by_test(extended) == Counter(sampled=5, seeds=7, faults=32, kinds=24, chosen=6)
    assert set(re.findall(r"test_faults\[(\w+)", str(kept))) == {"loss", "crash", "None", "True"}

    (tmp_path / "test_grids.py").write_text(GRIDS.replace("range(9)", "[100, *range(9)]"))
    added = {case for case in collect(tmp_path, IN_CI) - kept if "test_sampled" not in case}
    assert all("100" in case for case in added), "a new case does not reshuffle the others"


def test_one_case_of_each_test_is_chosen_among_the_selected_ones(tmp_path: Path) -> None:
    (tmp_path / "test_grids.py").write_text(GRIDS)
    assert count_by_test(collect(tmp_path, "not long", "--one-case")) == Counter(quick=1, sampled=1)
