"""``simulation glomers``: the broadcast challenge of Gossip Glomers, scored as Maelstrom does.

A *setting* is a gossip strategy, such as ``mail`` (direct mail: a writer sends its update to every node
itself). A ``Game`` is one simulated run of a setting with one seed (``glomers.py``).
"""

import argparse
from typing import Any

from kvgossip.cli.lab.sim import add_jobs
from kvgossip.terminal.exit_code import CommandError, ExitCode
from tests.simulation.commands.jobs import add_seed_count

PAGE, FIGURES = "reports/glomers.md", "reports/glomers.json"
LATENCY_NOTE = """\
visible: the time from the acknowledgment of a broadcast until every node has it
stable: Maelstrom's latency, which ends with the last read that missed it"""


def add_action(actions: Any) -> None:
    parser = actions.add_parser(
        "glomers",
        help="run the Gossip Glomers broadcast challenge; exits with code 1 if a broadcast is lost",
        epilog="example: python -m tests.simulation glomers mail --seeds 3 -j 2",
    )
    parser.add_argument(
        "setting", nargs="?", default="mail", metavar="SETTING", help="the gossip strategy (default: mail)"
    )
    add_seed_count(parser, 1)
    parser.add_argument(
        "--partitions",
        action="store_true",
        help="simulate 40 s with two network partitions, instead of 20 s with none",
    )
    add_jobs(parser)
    parser.add_argument(
        "--report",
        action="store_true",
        help=f"run all strategies, and write {PAGE} and its JSON (takes ten minutes)",
    )
    parser.set_defaults(run=run_glomers)


def run_glomers(arguments: argparse.Namespace) -> ExitCode:
    from concurrent.futures import ProcessPoolExecutor
    from pathlib import Path

    from tests.simulation.glomers import PLAN, SETTINGS, Game, as_json, line, page, play

    if arguments.setting not in SETTINGS:
        raise CommandError(f"unknown setting {arguments.setting}; choose from {', '.join(SETTINGS)}")
    duration_s = 40 if arguments.partitions else 20
    chosen = tuple(
        Game(arguments.setting, seed, duration_s=duration_s, has_partitions=arguments.partitions)
        for seed in range(arguments.seeds)
    )
    games = PLAN if arguments.report else chosen
    scores = []
    with ProcessPoolExecutor(max(1, arguments.jobs)) as pool:
        for score in pool.map(play, games):
            print(line(score), flush=True)
            scores.append(score)
    print(f"\n{LATENCY_NOTE}")
    if arguments.report:
        Path(PAGE).parent.mkdir(exist_ok=True)
        Path(PAGE).write_text(page(scores))
        Path(FIGURES).write_text(as_json(scores))
    return ExitCode.FAILURE if any(score.lost_count for score in scores) else ExitCode.OK
