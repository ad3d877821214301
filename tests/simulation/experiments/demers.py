"""Reproduces Tables 1 to 3 of Demers et al. 1987 with the production gossip code on 1,000 nodes.

Source: "Epidemic Algorithms for Replicated Database Maintenance", PODC 1987, section 1.4. Table 1 is push
with feedback and counter, Table 2 blind push with coin, and Table 3 pull with feedback and counter. The
footnote to Table 3 defines how the pulls of one cycle count. The paper gives k = 1..5 in the first two tables
and k = 1..3 in the third.

The variants differ in when a node stops spreading a rumor. With *feedback*, only contacts with nodes that
already knew it count, and with *blind*, all do. With *counter*, the node stops after k such contacts, and
with *coin*, with probability 1/k after each.

A result agrees with the paper if it is within half a unit of the last published digit, 10% (5% for traffic),
or three standard errors, whichever is largest.
"""

from collections.abc import Iterable
from dataclasses import dataclass, replace
from time import process_time

from kvgossip.config import RumorDirection, Tuning
from kvgossip.lab.sim.experiments.result import ResultRow, Sample, Setting
from kvgossip.lab.sim.experiments.sweep import Measurement, make_row
from tests.simulation.experiments.paper_epidemic import PAPER, PaperEpidemic

NODES = 1_000
KS = range(1, 6)
RUNS = 20
"""Runs are made in batches of this size until the standard error of the residue is small."""
RUNS_UNPUBLISHED = 100
ERROR_MAX = 0.05
"""The target for the standard error of the residue, as a fraction of its mean."""


@dataclass(frozen=True, slots=True)
class PublishedValue:
    """A value from the paper. ``rounding`` is half a unit of its last digit."""

    value: float
    rounding: float
    relative_tolerance: float = 0.10

    def tolerance(self, sample: Sample) -> float:
        return max(self.rounding, self.relative_tolerance * self.value, 3 * sample.error)

    def agrees(self, sample: Sample) -> bool:
        return abs(sample.mean - self.value) <= self.tolerance(sample)


@dataclass(frozen=True, slots=True)
class PaperTable:
    number: int
    title: str
    tuning: Tuning
    published: tuple[dict[str, PublishedValue], ...]
    """A row for each k, from 1."""


def _row(residue: str, traffic: str, t_avg: str, t_last: str) -> dict[str, PublishedValue]:
    return {
        "residue": _parse_published(residue),
        "traffic": replace(_parse_published(traffic), relative_tolerance=0.05),
        "t_avg": _parse_published(t_avg),
        "t_last": _parse_published(t_last),
    }


def _parse_published(text: str) -> PublishedValue:
    digits, _, exponent = text.partition("e")
    places = len(digits.partition(".")[2])
    return PublishedValue(float(text), 0.5 * 10.0 ** (int(exponent or 0) - places))


TABLES = (
    PaperTable(
        1,
        "push, feedback, counter",
        PAPER,
        (
            _row("0.18", "1.7", "11.0", "16.8"),
            _row("0.037", "3.3", "12.1", "16.9"),
            _row("0.011", "4.5", "12.5", "17.4"),
            _row("0.0036", "5.6", "12.7", "17.5"),
            _row("0.0012", "6.7", "12.8", "17.7"),
        ),
    ),
    PaperTable(
        2,
        "push, blind, coin",
        replace(PAPER, rumor_feedback=False, rumor_coin=True),
        (
            _row("0.96", "0.04", "19", "38"),
            _row("0.20", "1.6", "17", "33"),
            _row("0.060", "2.8", "15", "32"),
            _row("0.021", "3.9", "14.1", "32"),
            _row("0.008", "4.9", "13.8", "32"),
        ),
    ),
    PaperTable(
        3,
        "pull, feedback, counter",
        replace(PAPER, rumor_direction=RumorDirection.PULL),
        (
            _row("3.1e-2", "2.7", "9.97", "17.6"),
            _row("5.8e-4", "4.5", "10.07", "15.4"),
            _row("4.0e-6", "6.1", "10.08", "14.0"),
        ),
    ),
)


def settings(tables: Iterable[int]) -> list[Setting]:
    return [{"table": table, "k": k} for table in tables for k in KS]


def published(setting: Setting) -> dict[str, PublishedValue]:
    """Return the paper's values for a setting, or an empty dict if it has none."""
    rows = TABLES[int(setting["table"]) - 1].published
    k = int(setting["k"])
    return rows[k - 1] if k <= len(rows) else {}


def run(setting: Setting, seed: int, *, nodes: int = NODES) -> Measurement:
    tuning = replace(TABLES[int(setting["table"]) - 1].tuning, rumor_k=int(setting["k"]))
    spread = PaperEpidemic(nodes, tuning, seed).run()
    return Measurement(
        {
            "residue": spread.residue,
            "traffic": spread.traffic,
            "t_avg": spread.t_avg,
            "t_last": float(spread.t_last),
        }
    )


def run_until_precise(setting: Setting, limit_s: float) -> ResultRow:
    """Add runs until the residue's standard error is small, or ``limit_s`` of CPU time is used."""
    started_s, outcomes = process_time(), [run(setting, seed) for seed in range(RUNS)]
    runs_max = None if published(setting) else RUNS_UNPUBLISHED
    while not _is_precise(make_row(setting, outcomes)) and len(outcomes) != runs_max:
        for seed in range(len(outcomes), len(outcomes) + RUNS):
            if process_time() - started_s > limit_s:
                return make_row(setting, outcomes)
            outcomes.append(run(setting, seed))
    return make_row(setting, outcomes)


def _is_precise(row: ResultRow) -> bool:
    residue = row.figures["residue"]
    return residue.error < ERROR_MAX * residue.mean


def residue_bound(row: ResultRow) -> float:
    """Return the 95% upper bound on the residue if no run missed a node (the rule of three)."""
    return 3 / (row.seed_count * NODES)
