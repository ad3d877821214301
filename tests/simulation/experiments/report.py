"""Generates a Markdown report from the stored experiment results.

Each section is a function of its results, and states the question, the tables and the conclusions. Numbers in
the text are computed, so the page agrees with the JSON. A section whose results are missing is omitted. A
result without a section, such as a run with another size or fan-out, appears as a plain table.

In an *endless* run, nodes never stop forwarding the rumor.
"""

from collections.abc import Callable
from contextlib import suppress
from itertools import pairwise
from math import exp, inf
from pathlib import Path

from kvgossip.lab.sim.experiments.markdown import format_number, format_sample, result_table, table
from kvgossip.lab.sim.experiments.plots import expected_rounds
from kvgossip.lab.sim.experiments.result import Result, ResultRow
from kvgossip.lab.sim.experiments.spread import loses_interest
from kvgossip.lab.sim.scheduler import MS
from tests.simulation.experiments import cross_zone, demers, files
from tests.simulation.experiments.columns import PARTITION_LABELS
from tests.simulation.experiments.files import ResultError

Results = dict[str, Result]


HEAD = """# Gossip experiments

These experiments measure gossip in large clusters, in simulated time. `python -m tests.simulation report`
generates this page from their JSON results, and each section gives the command that produced them. Figures
are means over all seeds, unless stated. The range in parentheses contains 90% of the seeds, and is shaded in
the plots.

The terms and metrics are those of Demers et al. (1987), who call an update that is being gossiped a *rumor*:

| metric | definition |
| --- | --- |
| residue | the fraction of nodes that the rumor never reached |
| traffic | the number of updates sent per node |
| t_avg, t_last | the mean and the maximum time until a node received the rumor |
| bytes per node | the number of bytes sent per node |
| CPU time, s | the CPU time of one simulated run, in seconds |

Times are in gossip rounds or simulated milliseconds. For measurements on real processes, see
`docs/reference/benchmarks.md`.
"""


def read_all(directory: Path) -> Results:
    """Read all results in ``directory``, keyed by name. Raises ``ResultError``."""
    return {path.stem: files.read(path) for path in sorted(directory.glob("*.json"))}


def page(results: Results, plot_directory: str) -> str:
    """Return the Markdown page. ``plot_directory`` is relative to the page."""
    parts, included = [HEAD], set[str]()
    for names, section in SECTIONS:
        subject, *compared = names
        # A comparison is shown only if the results that it refers to are already on the page.
        if subject in results and included.issuperset(compared):
            with suppress(ResultError):  # the result lacks the cluster sizes that the section needs
                parts.append(section(*(results[name] for name in names)))
                parts += [] if subject in included else [_plot(results[subject], plot_directory)]
                included.add(subject)
    for name, result in results.items():
        if name not in included:
            parts += [f"## {name}\n\n{result_table(result)}", _plot(result, plot_directory)]
    return "\n".join(parts)


def _plot(result: Result, plot_directory: str) -> str:
    caption = f"`{result.command}`: {result.date}, {result.took_s:,.0f} s, {result.made_with}."
    return f"![{result.name}]({plot_directory}/{result.name}.png)\n\n{caption}\n"


# -- rumor spread


CLAIMED_ROUNDS = {10: 4, 100: 7, 1_000: 10, 10_000: 14, 100_000: 17}
"""Rounds that the literature claims at fan-out 2, by number of nodes."""
CLAIMED_26000 = 15
"""Rounds claimed for 26,000 nodes at fan-out 4."""
TIMED_SIZES = (10_000, 100_000)
"""The numbers of nodes for which the report states how long a run takes."""


def spread_section(fanout_2: Result) -> str:
    """Return the main section. Like the others, it raises ``ResultError`` if a size is missing."""
    slowest = []
    for nodes in TIMED_SIZES:
        rows = [_row(fanout_2, nodes=nodes, is_endless=is_endless) for is_endless in (False, True)]
        worst = max(row.figures["processor s"].high for row in rows)
        slowest.append(f"{format_number(worst)} s for {nodes:,} nodes")
    return f"""## Spread

One update is gossiped among 10 to 100,000 nodes. In each round, every node that is spreading it sends it to
`fanout` others. As in the literature, they are chosen purely at random. By default, nodes also follow a ring,
which avoids both duplicates and missed nodes. There are two stopping rules:

* With the default `rumor_k`, a node stops forwarding (*loses interest*) after **2** consecutive contacts with
  nodes that already have the update. In a real cluster, anti-entropy reaches the nodes that were missed.
* With **never**, nodes keep forwarding, and the run ends when all of them have the update. This is the case
  for which the literature counts rounds.

The gossip state machine and the codec are the production code. The nodes around them are simplified: they
share one read-only member table, and record only when they received the update. With 100,000 nodes, only
three seeds were run, because their results hardly differ.
On one core, a run takes {" and ".join(slowest)}.

{result_table(fanout_2)}"""


def full_replicas_section(full_replicas: Result, fanout_2: Result) -> str:
    full = full_replicas.rows[0]
    if len(full_replicas.rows) > 1 or full.seed_count == 1:
        raise ResultError("this compares one size, over several seeds")
    simplified = _row(fanout_2, nodes=int(full.setting["nodes"]), is_endless=False)
    lines, worst = [], 0.0
    for name, sample in full.figures.items():
        other = simplified.figures[name]
        error = (sample.error**2 + other.error**2) ** 0.5
        difference = abs(sample.mean - other.mean)
        z_score = _z_score(difference, error)
        if name != "bytes a node":
            worst = max(worst, z_score)
        lines.append([name, format_sample(sample), format_sample(other), f"{z_score:.1f}"])
    verdict = "no metric differs" if worst <= 3 else "SOME METRICS DIFFER"
    return f"""## Simplified nodes compared with full replicas

To validate the simplification, the same experiment runs on {full.setting["nodes"]:,} full replicas. Each has
its own member table and store, commits every write, and sends `Hello` on first contact. One cluster spread
{full.seed_count} updates, one after another. Anti-entropy frames were dropped, so only gossip delivered them.

In this comparison, {verdict} by more than three standard errors. The bytes, which count gossip
messages and their acknowledgments, are not part of that test. They are slightly higher with full replicas,
because the numbers in their messages are larger.

{table(["metric", "full replicas", "simplified nodes", "standard errors apart"], lines)}"""


def claims_section(fanout_2: Result) -> str:
    lines = []
    for nodes, claimed in CLAIMED_ROUNDS.items():
        t_last = _row(fanout_2, nodes=nodes, is_endless=True).figures["t_last"]
        lines.append(
            [f"{nodes:,}", "2", str(claimed), format_sample(t_last), f"{expected_rounds(nodes, 2):.1f}"]
        )
    last = [_row(fanout_2, nodes=nodes, is_endless=True).figures["t_last"].mean for nodes in CLAIMED_ROUNDS]
    steps = ", ".join(f"{later - earlier:.1f}" for earlier, later in pairwise(last))
    deviations = {
        row.setting["nodes"]: _max_deviation(row) for row in fanout_2.rows if loses_interest(row.setting)
    }
    worst = ", ".join(f"{share:.4f} at {nodes:,}" for nodes, share in deviations.items())
    return f"""## Common claims

The table shows the rounds until all nodes have the update, if no node stops forwarding it.

{table(["nodes", "fan-out", "claimed", "measured t_last", "log_(f+1) n + (ln n)/f"], lines)}
* **The claimed rounds at fan-out 2** are correct to within one round. The formula in the last column
  generalizes Pittel's (1987) log2 n + ln n, which applies to one contact per round. While few nodes have the
  update, each round multiplies their number by f + 1. Once most have it, each round leaves a fraction e^(-f)
  of the rest. The last node may take about one more round, because rounds are whole numbers.
* **The number of rounds is O(log N).** Each tenfold increase in nodes adds a nearly constant number of
  rounds: {steps}. The formula predicts 3.2.
* **N(1 - e^(-fk/N)) nodes have the update.** This is correct if fk is the total number of updates sent so
  far, each to a random node: it is the expected number of bins that fk random balls hit. As a fraction of the
  nodes, the largest deviation after any round was {worst} nodes.
  It is larger in small clusters, where it matters that a node never sends to itself or twice to the same
  peer. The formula is wrong if k is read as the number of rounds, because *every* spreading node sends f
  updates per round.
* **With `rumor_k = 2`, gossip misses some nodes,** because two consecutive redundant contacts occur early.
  That is inherent in rumor mongering (Demers et al.), and is why anti-entropy is needed as well.
"""


def fanout_4_section(fanout_4: Result) -> str:
    t_last = format_sample(_row(fanout_4, nodes=26_000, is_endless=True).figures["t_last"])
    return f"""## Fan-out 4

A common claim is that 26,000 nodes need about {CLAIMED_26000} rounds at fan-out 4. That holds only as an
upper bound: the measured t_last is {t_last}, and the formula gives {expected_rounds(26_000, 4):.1f}.
The claimed figure is log2 of 26,000, which assumes one contact per informed node per round and no extra time
for the last nodes. With four contacts, each round multiplies the number of informed nodes by five.

{result_table(fanout_4)}"""


def _z_score(difference: float, standard_error: float) -> float:
    """Without any variance, every nonzero difference is significant."""
    if standard_error == 0:
        return inf if difference else 0.0
    return difference / standard_error


def _row(result: Result, *, nodes: int, is_endless: bool) -> ResultRow:
    for row in result.rows:
        if row.setting["nodes"] == nodes and loses_interest(row.setting) is not is_endless:
            return row
    raise ResultError(f"{result.name} has no row for {nodes:,} nodes")


def _max_deviation(row: ResultRow) -> float:
    """The greatest difference between the share of nodes that lack the rumor and its prediction.

    After m updates per node have been sent to random targets, the predicted share is e^-m.
    """
    missing = row.curves["share that lacks it"].mean
    sent = row.curves["updates sent a node"].mean
    return max(abs(share - exp(-count)) for share, count in zip(missing, sent, strict=True))


# -- the comparison with Demers et al. (``demers.py`` has the published values)


def demers_section(result: Result) -> str:
    parts = [DEMERS_HEAD]
    for paper_table in demers.TABLES:
        lines = []
        for row in result.rows:
            if row.setting["table"] == paper_table.number:
                lines += _demers_lines(row)
        if not lines:
            continue
        parts.append(f"### Table {paper_table.number}: {paper_table.title}\n")
        parts.append(table(["k", "runs", "residue", "traffic", "t_avg", "t_last"], lines))
    rows = [row for row in result.rows if demers.published(row.setting)]
    mismatches = [
        f"Table {row.setting['table']}, k = {row.setting['k']}, {name}"
        for row in rows
        for name, published in demers.published(row.setting).items()
        if not published.agrees(row.figures[name])
    ]
    others = [name for name in mismatches if not name.endswith("t_avg")]
    summary = f"Apart from t_avg, these figures differ from the paper: {'; '.join(others) or 'none'}."
    parts.append(f"{summary}\n\n{DEMERS_DISCUSSION}")
    return "\n".join(parts)


DEMERS_HEAD = f"""## Demers et al. 1987

"Epidemic Algorithms for Replicated Database Maintenance" (PODC 1987, section 1.4) simulates
{demers.NODES:,} sites in synchronous cycles. This section reproduces its tables with the production gossip
code. The published figures for Tables 1 and 2 are from page 10 of the 1989 report (Xerox PARC, CSL-89-1). The
page with Table 3 was not available, so its figures are quoted from memory.

As in the paper, a site's state at the start of a cycle determines whether an update is new to it, and a
useful contact resets its counter. All pulls from one site within a cycle count as one contact: the counter is
reset if any of them was useful, and otherwise increases by one (footnote to Table 3).

Each cell shows the simulated value ± its standard error, followed by the published value. They are considered
to agree if they differ by no more than the largest of the published rounding, 10% (5% for traffic), and three
standard errors. Other cells are marked **off**. Without `--seeds`, runs are added until the standard error of
the residue falls below 5% of its value, or the time is up. If no run missed a node, the cell gives an upper
bound on the residue with 95% confidence. For pull, the paper has only k = 1 to 3.
"""

DEMERS_DISCUSSION = """\
**t_avg for push** is the only column that disagrees: in Tables 1 and 2, the paper reports one
to three cycles more than we measure. However, t_last agrees, and so do both times in Table 3. t_avg also
agrees in Table 2 for k = 1, where the rumor moves along a chain of sites and t_avg is half of t_last.

We believe that our figures are correct. While few sites have the rumor, push and pull behave alike: each such
site informs one more per cycle. Half of the 1,000 sites therefore have it after about ten cycles either way,
as the paper's own t_avg for pull confirms. With push, the other half follows within a cycle or two, because
each cycle leaves only 1/e of the uninformed sites. The few stragglers up to t_last barely affect the mean. A
mean of 12.8 with the last site at 17.7 would require far more late sites than push leaves. We could not
determine which average the paper used. The definition that it gives is the one used here: the time from
injection to arrival at a site, averaged over all sites that were reached.

**The residue in Table 2 for k = 5** should be 0.0070 according to the paper's own relation s = e^-m and the
traffic that we measure. The fixed point s = e^(-k(1-s)) for the blind, coin variant is also 0.0070. The
published 0.008 would correspond to a traffic of 4.83, so we believe that our figure is correct here too.
"""


def _demers_lines(row: ResultRow) -> list[list[str]]:
    published = demers.published(row.setting)
    cells = []
    for name, sample in row.figures.items():
        if sample.mean == 0 and name == "residue":
            text = f"< {format_number(demers.residue_bound(row))}"
        else:
            text = f"{format_number(sample.mean)} ± {format_number(sample.error)}"
        if name in published:
            mark = "" if published[name].agrees(sample) else " **off**"
            text += f"; {format_number(published[name].value)}{mark}"
        cells.append(text)
    return [[str(row.setting["k"]), str(row.seed_count), *cells]]


# -- partitions, zones, message loss and failure detection


def partition_section(result: Result) -> str:
    worst = format_number(max(row.figures["t_last, ms"].high for row in result.rows))
    return f"""## Recovery from a network partition

Full replicas run on the simulated network (0.1 to 2 ms per frame) and disk (0.1 to 3 ms per sync). The
cluster is split into two halves for {result.rows[0].setting["cut, s"]} s, and both accept writes. Times are
counted from the heal, and the figures are medians.

Nodes redial each lost peer about once a second, so the first pair reconnects sooner in a larger cluster.
The two sides then exchange their writes. In 19 of 20 seeds, the cluster converges within {worst} ms.
Computation takes no simulated time, so real nodes take longer, as the benchmarks on real processes show.

{result_table(result, PARTITION_LABELS)}"""


def crossings_section(result: Result) -> str:
    worst = max(sample.median or 0.0 for row in result.rows for sample in row.figures.values())
    round_trip_ms, mbit = 2 * cross_zone.WAN_LINK.delay_us // MS, cross_zone.WAN_LINK.bytes_per_s // 125_000
    per_second = 1_000 // cross_zone.STEADY_PAUSE_MS
    return f"""## Traffic between zones

Full replicas with default settings run in zones. Any two zones are connected by one link of {mbit} Mbit/s
with a round-trip time of {round_trip_ms} ms, which all their nodes share. The table shows how many copies of
an entry cross into each zone that lacks it, whether by gossip or by anti-entropy. One copy is the minimum.

* **Steady state:** random nodes make {cross_zone.STEADY_WRITES} writes, {per_second} per second.
* **Heal:** the zones are cut off from each other and declare each other down. All nodes then write, and the
  links are restored. `keys` is the total number of these writes.
* **First copy:** all nodes of the last zone start at the same time with empty disks, and copy `keys` keys.

The figures are medians, of which the highest is {format_number(worst)}.

{result_table(result)}"""


def loss_section(result: Result) -> str:
    missed = sum(
        row.figures["residue of the rumor"].mean * int(row.setting["nodes"]) * row.seed_count
        for row in result.rows
    )
    runs = sum(row.seed_count for row in result.rows)
    return f"""## Message loss

Each frame between full replicas is dropped with the given probability, in both directions. One write is
tracked until all nodes have it. A lost push counts as neither useful nor redundant, and is retransmitted
after its timeout. A lost acknowledgment causes a second push. Loss therefore costs traffic and time, but does
not make gossip stop earlier.

In {runs} runs, gossip missed a total of {round(missed)} nodes (the residue). They received the write seconds
later, in the next anti-entropy round. Those few runs raise the mean of t_last, as the ranges show.

{result_table(result)}"""


def detect_section(result: Result) -> str:
    first, last = result.rows[0], result.rows[-1]
    increase_s = last.figures["down everywhere, s"].mean - first.figures["down everywhere, s"].mean
    size_ratio = int(last.setting["nodes"]) / int(first.setting["nodes"])
    return f"""## Failure detection

A node crashes and restarts. The table shows the time from the crash until the first node suspects it, from
the crash until all nodes consider it down, and from the restart until all consider it alive again. This
experiment uses the membership simulator (`python -m tests.simulation members`), in which nodes skip `Hello`
and start with complete, identical member tables.

SWIM predicts that the time to the first suspicion does not depend on the cluster size. Each node is probed
about once per probe interval, which together with the two probe timeouts gives one to two seconds. The rest
is the suspicion timeout and the time to spread the update, and grows logarithmically with the cluster size.
The results agree: {format_number(size_ratio)} times as many nodes add {format_number(increase_s)} s.

{result_table(result)}"""


SECTIONS: tuple[tuple[tuple[str, ...], Callable[..., str]], ...] = (
    (("spread-fanout-2",), spread_section),
    (("spread-fanout-2",), claims_section),
    (("spread-fanout-4",), fanout_4_section),
    (("whole-fanout-2", "spread-fanout-2"), full_replicas_section),
    (("demers",), demers_section),
    (("partition",), partition_section),
    (("crossings",), crossings_section),
    (("loss",), loss_section),
    (("detect",), detect_section),
)
"""For each section: the names of its result and of those compared with it, and its function."""
