"""The result of a partition benchmark as plain data: the JSON output, and the source of all other formats."""

import os
import platform
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from datetime import UTC, datetime
from statistics import median

import kvgossip
from kvgossip.formats.text import pluralize
from kvgossip.lab.partition.link import LinkShape
from kvgossip.lab.partition.load import percentile
from kvgossip.lab.partition.measurements import ExperimentPlan, RunMeasurements
from kvgossip.lab.partition.metrics import (
    Figures,
    figure_name,
    format_scaled,
    reliable_figures,
)
from kvgossip.lab.partition.node_client import total_of
from kvgossip.lab.partition.sides import Sides, format_sizes
from kvgossip.lab.partition.verification import HISTORY_OVERHEAD_NOTE

SIMULATION_NOTE = (
    "The simulator does not model CPU time, SQLite, TLS or HTTP, so real nodes take longer and client"
    " latencies are omitted. A message takes 0.1 to 2 ms, plus the link's delay, and a disk sync 0.1 to 3 ms."
)


@dataclass(frozen=True, slots=True)
class BenchmarkResult:
    plan: ExperimentPlan
    shape: LinkShape | None
    """None if there was no emulated link."""
    is_local: bool
    outcomes: Sequence[RunMeasurements]
    """Every heal of every run. Those of one run share its seed."""
    runs: Sequence[Figures]
    """The figures of each of the ``outcomes``."""
    varied: Mapping[str, str] = field(default_factory=dict)
    is_simulated: bool = False
    profile: str | None = None
    """None for the user's own cluster."""

    @property
    def source(self) -> str:
        """``measured``, ``emulated`` (real nodes over an emulated link) or ``simulated``."""
        if self.is_simulated:
            return "simulated"
        return "measured" if self.shape is None else "emulated"

    @property
    def is_correct(self) -> bool:
        return all(outcome.is_correct for outcome in self.outcomes)

    @property
    def has_many_partitions(self) -> bool:
        """Whether runs are reported as series of heals, as they are at every point of such a sweep."""
        return self.plan.partition_count > 1 or "partitions" in self.varied

    @property
    def unit(self) -> str:
        """What the report calls one of the ``outcomes``."""
        return "heal" if self.has_many_partitions else "run"

    @property
    def run_count(self) -> int:
        return len(self.by_seed()) if self.has_many_partitions else len(self.runs)

    def by_seed(self) -> dict[int, BenchmarkResult]:
        """Return a separate result for each run."""
        pairs = list(zip(self.outcomes, self.runs, strict=False))
        return {
            seed: replace(
                self,
                outcomes=[outcome for outcome, _ in pairs if outcome.seed == seed],
                runs=[figures for outcome, figures in pairs if outcome.seed == seed],
            )
            for seed in dict.fromkeys(outcome.seed for outcome, _ in pairs)
        }

    @property
    def sides(self) -> Sides:
        return self.outcomes[0].sides

    @property
    def zone_count(self) -> int:
        return len(set(self.outcomes[0].zones))

    @property
    def tuning(self) -> dict[str, object] | None:
        """The tuning that the nodes report, or None if some do not. A field that differs is ``mixed``."""
        tunings = [tuning for tuning in self.outcomes[0].tunings if tuning is not None]
        if len(tunings) < self.node_count:
            return None
        return {
            name: value if all(tuning.get(name) == value for tuning in tunings) else "mixed"
            for name, value in tunings[0].items()
        }

    @property
    def running_mechanism(self) -> object:
        return (self.tuning or {}).get("mechanism")

    @property
    def writer_reaches_all(self) -> bool:
        """Whether every node gossips its own writes to all others directly.

        With several zones it does not, because a write enters another zone through one of its nodes.
        """
        if self.running_mechanism != "rumors" or self.zone_count > 1:
            return False
        return all(_writer_fanout(tuning or {}) >= self.node_count - 1 for tuning in self.outcomes[0].tunings)

    @property
    def mechanisms(self) -> list[str]:
        """The mechanisms that the nodes count separately."""
        return list(dict.fromkeys(mechanism for mechanism, _ in self.outcomes[0].received))

    @property
    def active_mechanisms(self) -> list[str]:
        """The mechanisms that delivered a write in any heal, even a redundant one, or else all of them."""
        units = ("entries", "superseded", "duplicates")
        return [
            name
            for name in self.mechanisms
            if any(any(self.values(figure_name(name, unit))) for unit in units)
        ] or self.mechanisms

    @property
    def is_compressed(self) -> bool:
        """Whether compression saved any traffic in a heal."""
        return any(outcome.saved_bytes for outcome in self.outcomes)

    @property
    def node_count(self) -> int:
        return len(self.outcomes[0].names)

    @property
    def median_run(self) -> RunMeasurements:
        """The heal with the median time to converge."""
        return sorted(self.outcomes, key=lambda outcome: outcome.converged_s)[(len(self.outcomes) - 1) // 2]

    @property
    def saturated_count(self) -> int:
        return sum(outcome.host_load.is_saturated for outcome in self.outcomes)

    def fixed_parameters(self) -> dict[str, str]:
        """Describe each parameter that is not varied with a phrase, by the name of its flag.

        One parameter may follow another, as the differences follow the keys. ``shared_parameters`` omits
        those too. The nodes and their mechanism are left to ``describe_cluster``.
        """
        plan = self.plan
        # A partition outlasts the plan if the writes or their replication need more time.
        partition_s = median(self.values("partition_s"))
        duration = (
            f"at least {plan.partition_s:g}" if self.varied else f"{partition_s:.{int(partition_s < 10)}f}"
        )
        repeats = {
            "partitions": f"{pluralize(plan.partition_count, 'partition')} of the same cluster",
            "pause": f"pauses of at least {plan.pause_s:g} s",
        }
        parameters = {
            "keys": pluralize(plan.key_count, "key"),
            "split": "sides of half the nodes"
            if "nodes" in self.varied
            else _describe_split(self.sides.sizes),
            **({"one-way": "blocked in one direction only"} if self.sides.is_one_way else {}),
            "duration": f"partitioned for {duration} s",
            "differences": f"{pluralize(plan.difference_count, 'key')} changed meanwhile",
            **({"write-rate": f"{plan.write_rate_hz:,} writes/s"} if plan.write_rate_hz else {}),
            **(repeats if self.has_many_partitions else {}),
            **_link_parameters(self.shape),
            **_tuning_parameters(self.tuning, self.zone_count),
            **({"profile": "the wan profile"} if self.profile == "wan" else {}),
        }
        return {name: phrase for name, phrase in parameters.items() if name not in self.varied}

    def values(self, name: str) -> list[float]:
        return [run[name] for run in self.runs if name in run]

    def reliable_values(self, name: str) -> list[float]:
        """Like ``values``, but empty for a percentile with too few samples."""
        return [run[name] for run in map(reliable_figures, self.runs) if name in run]

    def csv_rows(self) -> list[dict[str, object]]:
        """Return a row of ``-o csv`` for each heal. Its parameters are numbers without units."""
        parameters = {
            "source": _document_source(self),
            "nodes": self.node_count,
            "split": format_sizes(self.sides.sizes),
            "is_one_way": self.sides.is_one_way,
            "zones": self.zone_count,
            "keys": self.plan.key_count,
            "differences": self.plan.difference_count,
            "duration_s": self.plan.partition_s,
            **self._repetition_parameters(),
            "write_rate": self.plan.write_rate_hz,
            "rtt_ms": self.shape and round(self.shape.rtt_s * 1_000),
            "bytes_per_s": self.shape and self.shape.bytes_per_s,
            "loss": self.shape and self.shape.loss,
            **(self.tuning or {}),
            "profile": self.profile,
        }
        return [
            {
                **parameters,
                "seed": outcome.seed,
                **self._heal_fields(outcome),
                "is_correct": outcome.is_correct,
                "is_host_saturated": outcome.host_load.is_saturated,
                **dict.fromkeys(figures),  # an unreliable percentile keeps its column
                **reliable_figures(figures),
            }
            for figures, outcome in zip(self.runs, self.outcomes, strict=True)
        ]

    def medians(self) -> Figures:
        names = dict.fromkeys(name for run in self.runs for name in run)
        return {name: _rounded(median(self.values(name))) for name in names}

    def plain_rows(self) -> list[tuple[str, str]]:
        """Return the names and values of ``-o plain``."""
        values = {**self.medians(), **self._longest(), "zones": self.zone_count, **(self.tuning or {})}
        return [(name, str(value)) for name, value in values.items()]

    def document(self) -> dict[str, object]:
        """Return the result in the format of ``-o json``."""
        shape = self.shape
        link = shape and {
            "rtt_ms": round(shape.rtt_s * 1_000),
            "bytes_per_s": shape.bytes_per_s,
            "loss": shape.loss,
            "not_modeled": shape.not_modeled,
        }
        history = {"conflicts": True, "note": HISTORY_OVERHEAD_NOTE} if self.plan.reports_conflicts else {}
        return {
            "benchmark": "partition",
            "source": _document_source(self),
            "environment": _environment(),
            "parameters": {
                "cluster": "simulated" if self.is_simulated else "local" if self.is_local else "url",
                "nodes": self.node_count,
                "split": list(self.sides.sizes),
                "is_one_way": self.sides.is_one_way,
                "keys": self.plan.key_count,
                "differences": self.plan.difference_count,
                "duration_s": self.plan.partition_s,
                **self._repetition_parameters(),
                "write_rate": self.plan.write_rate_hz,
                "zones": self.zone_count,
                "profile": self.profile,
                "tuning": self.tuning,
                "link": link,
                **history,
                **({"note": SIMULATION_NOTE} if self.is_simulated else {}),
            },
            "is_correct": self.is_correct,
            "is_host_saturated": self.saturated_count > 0,
            "median": self.medians(),
            **self._longest(),
            "runs": [run._run_document() for run in self.by_seed().values()]
            if self.has_many_partitions
            else self._heal_documents(),
        }

    def _repetition_parameters(self) -> Figures:
        parameters = {"partitions": self.plan.partition_count, "pause_s": self.plan.pause_s}
        return parameters if self.has_many_partitions else {}

    def _longest(self) -> Figures:
        return {"converged_max_s": max(self.values("converged_s"))} if self.has_many_partitions else {}

    def _heal_fields(self, heal: RunMeasurements) -> Figures:
        if not self.has_many_partitions:
            return {}
        first = next(each for each in self.outcomes if each.seed == heal.seed)
        return {
            "partition": heal.workload.partition_number,
            "started_s": _rounded(heal.partitioned_at_s - first.partitioned_at_s),
            "stall_s": _rounded(heal.stall_s),
        }

    def _run_document(self) -> dict[str, object]:
        """Summarize the heals of a single run. Failures are summed, because a median would hide them."""
        failures = ("client_errors", "wrong_keys", "wrong_histories")
        return {
            "seed": self.outcomes[0].seed,
            **self.medians(),
            **{name: sum(values) for name in failures if (values := self.values(name))},
            **self._longest(),
            "is_host_saturated": self.saturated_count > 0,
            "heals": self._heal_documents(),
        }

    def _heal_documents(self) -> list[dict[str, object]]:
        return [
            {
                "seed": outcome.seed,
                **self._heal_fields(outcome),
                **figures,
                "is_host_saturated": outcome.host_load.is_saturated,
                "errors": dict(outcome.errors),
                "missing": [[round(at_s, 3), round(share, 4)] for at_s, share in outcome.missing],
                "delivered": {
                    mechanism: [[round(at_s, 3), count] for at_s, count in entry_curve(outcome, mechanism)]
                    for mechanism in self.mechanisms
                },
                **_examples_of(outcome),
            }
            for figures, outcome in zip(self.runs, self.outcomes, strict=True)
        ]


def sweep_document(results: Sequence[BenchmarkResult], *, is_complete: bool) -> dict[str, object]:
    """Return a sweep in the format of ``-o json``. Each point extends the document of a single scenario."""
    return {
        "benchmark": "partition",
        "source": _document_source(results[0]),
        "environment": _environment(),
        "varied": list(results[0].varied),
        "is_complete": is_complete,
        "is_correct": all(result.is_correct for result in results),
        "is_host_saturated": any(result.saturated_count for result in results),
        "points": [
            {
                "values": dict(result.varied),
                "min": {name: min(result.values(name)) for name in result.medians()},
                "max": {name: max(result.values(name)) for name in result.medians()},
                **result.document(),
            }
            for result in results
        ],
    }


def describe_cluster(results: Sequence[BenchmarkResult]) -> str:
    """Name every number of nodes and every mechanism in the results, whether or not they were varied."""
    counts = alternatives(map(str, sorted({result.node_count for result in results})))
    place = "local " if results[0].is_local and not results[0].is_simulated else ""
    gossiping = [result for result in results if result.running_mechanism == "rumors"]
    fanouts = alternatives(_fanout_of(result.tuning or {}) for result in gossiping)
    phrases: dict[object, str] = {
        "rumors": f"gossip with fan-out {fanouts}",
        "anti-entropy": "anti-entropy alone",
        "mixed": "different mechanisms",
    }
    mechanisms = alternatives(phrases.get(each.running_mechanism, "an unknown mechanism") for each in results)
    return f"{counts} {place}nodes using {mechanisms}"


def shared_parameters(results: Sequence[BenchmarkResult]) -> list[str]:
    """Return the phrases of the fixed parameters that all of the results have in common."""
    described = [result.fixed_parameters().values() for result in results]
    return [phrase for phrase in described[0] if all(phrase in phrases for phrases in described)]


def entry_curve(outcome: RunMeasurements, mechanism: str) -> list[tuple[float, int]]:
    """The new entries that a mechanism had delivered at each reading, by seconds since the heal."""
    return [(sample.at_s, sample.received[mechanism, "entries"]) for sample in outcome.samples]


def alternatives(texts: Iterable[str]) -> str:
    """Join the distinct texts, as in ``3, 6 or 9``."""
    *others, last = list(dict.fromkeys(texts)) or [""]
    return f"{', '.join(others)} or {last}" if others else last


def _describe_split(sizes: Sequence[int]) -> str:
    *others, last = sizes
    if set(others) == {last}:
        return f"{len(sizes)} sides of {pluralize(last, 'node')} each"
    if last == 1:
        return f"sides of {', '.join(pluralize(size, 'node') for size in others)} and 1 node"
    return f"sides of {', '.join(map(str, others))} and {last} nodes"


def _rounded(value: float) -> float:
    """Round to four decimals, unless that would turn a small rate into zero."""
    return round(value, 4) or round(value, 8)


def _link_parameters(shape: LinkShape | None) -> dict[str, str]:
    if shape is None:
        return {}
    bits_per_s = shape.bytes_per_s and shape.bytes_per_s * 8
    return {
        "rtt": f"{shape.rtt_s * 1_000:.0f} ms RTT",
        "bandwidth": f"{format_scaled(bits_per_s, 'bit')}/s" if bits_per_s else "unlimited bandwidth",
        "loss": f"{shape.loss * 100:g}% loss" if shape.loss else "no loss",
    }


def _tuning_parameters(tuning: Mapping[str, object] | None, zone_count: int) -> dict[str, str]:
    parameters = {}
    if tuning is not None:
        interval_ms = tuning["exchange_interval_ms"]
        parameters["anti-entropy-interval"] = (
            f"an anti-entropy round every {interval_ms / 1_000:g} s"
            if isinstance(interval_ms, int)
            else "different anti-entropy intervals"
        )
    if zone_count > 1:
        parameters["zones"] = f"{zone_count} zones"
    return parameters


def _writer_fanout(tuning: Mapping[str, object]) -> int:
    """The peers to which a node sends its own writes (``replica/gossip/batch_peers.py``)."""
    fanouts = (tuning.get("fanout"), tuning.get("own_fanout"))
    return max((fanout for fanout in fanouts if isinstance(fanout, int)), default=0)


def _fanout_of(tuning: Mapping[str, object]) -> str:
    fanout, own_fanout = tuning["fanout"], tuning["own_fanout"]
    return str(fanout) if own_fanout == fanout else f"{fanout} ({own_fanout} for a node's own writes)"


def _document_source(result: BenchmarkResult) -> str:
    """In the JSON, real nodes count as measured, and ``parameters.link`` describes an emulated link."""
    return "simulated" if result.is_simulated else "measured"


def _environment() -> dict[str, object]:
    return {
        "date": datetime.now(UTC).isoformat(timespec="seconds"),
        "kvgossip": kvgossip.__version__,
        "python": platform.python_version(),
        "system": f"{platform.system()} {platform.release()}",
        "cores": os.cpu_count(),
    }


def _examples_of(outcome: RunMeasurements) -> dict[str, object]:
    if outcome.conflicts is None:
        return {}
    return {
        "lost_examples": [{"lost": lost, "winner": winner} for lost, winner in outcome.conflicts.examples]
    }


def figures_of(outcome: RunMeasurements, *, is_simulated: bool = False) -> Figures:
    """Return the metrics of one run, omitting any that could not be measured.

    ``differing_bytes`` counts each entry that a side lacked once, which is what has to cross the link.
    ``lacked_bytes`` counts the entry once for every node that lacked it, which is what has to be delivered in
    all. ``link_ratio`` and ``sent_ratio`` divide the actual traffic by these two amounts, respectively.
    ``full_copy_bytes`` is computed: the loaded keys and values, once for each node. ``missing_entries`` is
    the number of entries in ``lacked_bytes``. ``lost_writes`` follows from the acknowledged writes, because
    most losers are never delivered to a node that has the winner.
    """
    differing_bytes = outcome.differing_bytes
    missing_bytes = outcome.missing_bytes
    figures: Figures = {
        "partition_s": outcome.healed_at_s - outcome.partitioned_at_s,
        "converged_s": outcome.converged_s,
        "members_alive_s": outcome.members_alive_s,
        "differing_keys": outcome.workload.differing_count,
        "differing_bytes": differing_bytes,
        "missing_entries": outcome.missing_entry_count,
        "lost_writes": len(outcome.workload.losses()),
        "lacked_bytes": missing_bytes,
        "sent_bytes": outcome.frame_bytes,
        "sent_ratio": outcome.frame_bytes / missing_bytes,
        "uncompressed_bytes": outcome.frame_bytes + outcome.saved_bytes,
    }
    if outcome.link_bytes is not None:
        figures |= {"link_bytes": outcome.link_bytes, "link_ratio": outcome.link_bytes / differing_bytes}
        figures["link_lost_segments"] = outcome.lost_segment_count
    for name, requests in (("read", outcome.reads), ("write", outcome.writes)):
        figures[f"{name}s"] = len(requests.latencies_ms) + requests.errors.total()
        if requests.latencies_ms and not is_simulated:
            figures[f"{name}_p50_ms"] = percentile(requests.latencies_ms, 0.50)
            figures[f"{name}_p99_ms"] = percentile(requests.latencies_ms, 0.99)
    figures |= {
        "client_errors": outcome.errors.total(),
        "verified_keys": outcome.verification.key_count,
        "wrong_keys": outcome.verification.wrong_count,
    }
    if outcome.conflicts is not None:
        figures |= {
            "lost_deletes": outcome.conflicts.lost_delete_count,
            "wrong_histories": outcome.conflicts.wrong_count,
        }
    if outcome.host_load.load_average is not None:
        figures["load_average"] = outcome.host_load.load_average
    if outcome.host_load.cpu_wait_share is not None:
        figures["cpu_wait_share"] = outcome.host_load.cpu_wait_share
    figures |= _mechanism_figures(outcome)
    return {name: _rounded(value) for name, value in figures.items()}


def _mechanism_figures(outcome: RunMeasurements) -> Figures:
    figures: Figures = {
        **outcome.phases_s,
        "full_copy_bytes": outcome.workload.loaded_bytes * len(outcome.names),
        **{figure_name(*key): count for key, count in outcome.received.items()},
    }
    if (duplicate_count := total_of(outcome.received, "duplicates")) is not None:
        figures["duplicates"] = duplicate_count
        figures["duplicates_per_missing_entry"] = duplicate_count / outcome.missing_entry_count
    if (superseded_count := total_of(outcome.received, "superseded")) is not None:
        figures["superseded"] = superseded_count
    if latencies_ms := outcome.replication.latencies_ms:
        figures["replication_writes"] = len(latencies_ms)
        figures["replication_p50_ms"] = percentile(latencies_ms, 0.50)
        figures["replication_p99_ms"] = percentile(latencies_ms, 0.99)
        for unit in ("duplicates", "bytes"):
            if (total := total_of(outcome.replication.received, unit)) is not None:
                figures[f"{unit}_per_write"] = total / len(latencies_ms)
        if "duplicates_per_write" in figures:
            receiver_count = len(outcome.names) - 1
            figures["duplicates_per_write_per_node"] = figures["duplicates_per_write"] / receiver_count
    return figures
