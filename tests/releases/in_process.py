"""Runs the replicas of another release in this process, from its own copy of the package."""

import importlib
import sys
from pathlib import Path
from types import ModuleType

from tests.releases.nodes import Code


class Version:
    """One version of the package, with the module ``harness`` of the tests that were written for it."""

    def __init__(self, code: Code, harness: str, tests_parent: Path, *, drain: str) -> None:
        """``drain`` names the method with which that harness performs a node's effects."""
        self.harness = _import_apart(code, harness, tests_parent)
        self.perform_effects = getattr(self.harness.ManualReplica, drain)

    def node(self, name: str, **options):
        return self.harness.ManualReplica(name, seeds=["unresolved"], **options)

    def set_seeds(self, node, names: dict[str, list[str]]) -> None:
        addresses = dict.fromkeys(address for resolved in names.values() for address in resolved)
        seeds = [address for address in addresses if address != node.address]
        node.replica.handle_seeds(seeds, node.now, names)
        node.seeds = names
        for seed in seeds:
            node.replica.handle_connected(seed, node.now)
        self.perform_effects(node)


def _import_apart(code: Code, module: str, tests_parent: Path) -> ModuleType:
    def take_modules() -> dict[str, ModuleType]:
        names = [name for name in sys.modules if name.partition(".")[0] in ("kvgossip", "tests")]
        return {name: sys.modules.pop(name) for name in names}

    saved = take_modules()
    sys.path[:0] = str(code.directory), str(tests_parent)
    try:
        assert importlib.import_module("kvgossip").__file__.startswith(str(code.directory))
        return importlib.import_module(module)
    finally:
        del sys.path[:2]
        take_modules()
        sys.modules.update(saved)
