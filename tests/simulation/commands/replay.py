"""``simulation watch``: write an HTML page that replays one seed of ``simulation check``."""

import argparse
from pathlib import Path
from typing import Any

from kvgossip.terminal.exit_code import CommandError, ExitCode


def add_action(actions: Any) -> None:
    parser = actions.add_parser(
        "watch",
        help="save one simulation as a web page that replays it; exits with code 1 on a violation",
        epilog="example: python -m tests.simulation watch --seed 3 -o run.html",
    )
    parser.add_argument("--seed", type=int, default=0, metavar="S", help="the seed (default: 0)")
    parser.add_argument(
        "-o",
        "--out",
        type=Path,
        default=Path("run.html"),
        metavar="FILE",
        help="the output file (default: run.html)",
    )
    parser.set_defaults(run=run_watch)


def run_watch(arguments: argparse.Namespace) -> ExitCode:
    from tests.simulation.recording import page, record

    recording = record(arguments.seed)
    text = page(recording)
    try:
        arguments.out.write_text(text)
    except OSError as error:
        raise CommandError(f"{arguments.out}: {error.strerror}") from None
    # ``frames`` is a flat list with five integers per message.
    print(f"{arguments.out}: {len(recording.frames) // 5:,} messages, {len(text.encode()) // 1_000:,} kB")
    if recording.broken:
        print(recording.broken)
    return ExitCode.FAILURE if recording.broken else ExitCode.OK
