"""``python -m tests.simulation ACTION``: run a simulation from the root of the checkout."""

import argparse
import sys
from collections.abc import Sequence

from kvgossip.terminal.exit_code import CommandError, ExitCode
from tests.simulation import COMMAND
from tests.simulation.commands import check, experiments, glomers, members, replay, scenarios, ttl


def main(argv: Sequence[str] | None = None) -> int:
    arguments = build_parser().parse_args(argv)
    try:
        code: ExitCode = arguments.run(arguments)
    except CommandError as error:
        print(f"simulation: {error}", file=sys.stderr)
        return error.code
    except KeyboardInterrupt:
        return ExitCode.INTERRUPTED
    return code


def build_parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(
        prog=COMMAND, description="Run deterministic cluster simulations with fault injection."
    )
    actions = parser.add_subparsers(title="actions", metavar="ACTION", dest="action", required=True)
    check.add_actions(actions)
    members.add_action(actions)
    for name in ("datatypes", "bootstrap", "progress"):
        scenarios.add_action(actions, name)
    ttl.add_action(actions)
    glomers.add_action(actions)
    replay.add_action(actions)
    experiments.add_actions(actions)
    for action in actions.choices.values():
        action.set_defaults(parser=action)
    return parser


if __name__ == "__main__":
    sys.exit(main())
