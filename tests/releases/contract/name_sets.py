"""Collects the names that appear in output or configuration, and that no single class holds."""

import argparse
import re
from pathlib import Path
from typing import get_args

import kvgossip
from kvgossip.cli.main import build_parser
from kvgossip.sim.experiment_runner import MEMBER_EXPERIMENTS
from kvgossip.sim.history.client import HISTORY_CHECKERS
from kvgossip.sim.run import CHECKERS
from kvgossip.wire.messages import Message


def argument_names(parser: argparse.ArgumentParser) -> set[str]:
    names = {action.dest for action in parser._actions} - {argparse.SUPPRESS}
    for action in parser._actions:
        if isinstance(action, argparse._SubParsersAction):
            names.update(*map(argument_names, action.choices.values()))
    return names


def logger_names() -> set[str]:
    sources = (path.read_text("utf-8") for path in Path(kvgossip.__file__).parent.rglob("*.py"))
    return {name for source in sources for name in re.findall(r'getLogger\("([\w.]+)"\)', source)}


NAME_SETS = {
    "argparse destinations": lambda: argument_names(build_parser()),
    "logger names": logger_names,
    "simulator checkers": lambda: {checker.__name__ for checker in (*CHECKERS, *HISTORY_CHECKERS)},
    "membership experiments": lambda: set(MEMBER_EXPERIMENTS),
    "message classes": lambda: {message.__name__ for message in get_args(Message)},
}
