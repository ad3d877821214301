"""``simulation ttl``: checks the TTL rules in every short history on two nodes (``ttl/``).

A *history* is a sequence of steps, such as client commands and waits. A *scenario* fixes the data type, the
initial state, the clock skew and whether the nodes are partitioned. Scenarios are checked in parallel.

Requests are numbered 1, 2, 4, 8 and so on, so "write 4" in a counterexample is the third request.
"""

import argparse
import gc
from functools import partial
from typing import TYPE_CHECKING, Any

from kvgossip.cli.lab.sim import GC_THRESHOLD, add_jobs
from kvgossip.terminal.exit_code import ExitCode, usage_error

if TYPE_CHECKING:
    from tests.simulation.ttl.search import Report

DEFAULT_DEPTH = 4


def add_action(actions: Any) -> None:
    parser = actions.add_parser(
        "ttl",
        help="check the TTL rules for all short sequences of operations; exits with code 1 on a violation",
        epilog="example: python -m tests.simulation ttl --depth 3 -j 2",
    )
    parser.add_argument(
        "--depth",
        type=int,
        default=DEFAULT_DEPTH,
        metavar="N",
        help=f"the maximum number of operations in a history (default: {DEFAULT_DEPTH}, which takes minutes)",
    )
    add_jobs(parser)
    parser.set_defaults(run=run_ttl)


def run_ttl(arguments: argparse.Namespace) -> ExitCode:
    from concurrent.futures import ProcessPoolExecutor

    from tests.simulation.ttl.search import check_scenario, distinct_scenarios

    for flag, value in (("--depth", arguments.depth), ("--jobs", arguments.jobs)):
        if value < 1:
            raise usage_error(f"{flag} must be at least 1, not {value}")
    history_count = failure_count = 0
    with ProcessPoolExecutor(arguments.jobs, initializer=partial(gc.set_threshold, GC_THRESHOLD)) as pool:
        for report in pool.map(partial(check_scenario, depth=arguments.depth), distinct_scenarios()):
            print(_format_report(report), flush=True)
            history_count += report.history_count
            failure_count += report.failure_count
    print(f"total at depth {arguments.depth}: {history_count:,} histories, {failure_count:,} broken")
    return ExitCode.FAILURE if failure_count else ExitCode.OK


def _format_report(report: Report) -> str:
    scenario = report.scenario
    network = "partitioned" if scenario.is_partitioned else "connected"
    skew_a_ms, skew_b_ms = scenario.skews_ms
    clocks = f"clocks a+{skew_a_ms} b+{skew_b_ms} ms"
    title = f"{scenario.data_type}, {network}, {clocks}, from {scenario.start or 'empty'}"
    lines = [f"{title}: {report.history_count:,} histories, {report.failure_count:,} broken"]
    for history, rule, detail in report.counterexamples:
        lines.append(f"  [{'; '.join(history)}] breaks {rule}: {detail}")
    return "\n".join(lines)
