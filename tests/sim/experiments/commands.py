"""Runs an experiment by its name, whether it is in the product or in ``tests/simulation``."""

from kvgossip.cli.main import main as kvgossip
from tests.simulation.__main__ import main as simulation


def main(words: list[str]) -> int:
    return kvgossip(["sim", *words]) if words[0] == "spread" else simulation(words)
