"""Runs the replicas of another release in this process, from its own copy of the package."""

import importlib
import sys
from types import ModuleType

from tests.releases.nodes import Code


class Version:
    """``manual_replica``, imported against one version of the package."""

    def __init__(self, code: Code) -> None:
        self.harness = self._import(code)

    def node(self, name: str, **options):
        return self.harness.ManualReplica(name, seeds=["unresolved"], **options)

    def set_seeds(self, node, names: dict[str, list[str]]) -> None:
        addresses = dict.fromkeys(address for resolved in names.values() for address in resolved)
        seeds = [address for address in addresses if address != node.address]
        node.replica.handle_seeds(seeds, node.now, names)
        node.seeds = names
        for seed in seeds:
            node.replica.handle_connected(seed, node.now)
        node.pump()

    @staticmethod
    def _import(code: Code) -> ModuleType:
        def is_affected(name: str) -> bool:
            return name.partition(".")[0] == "kvgossip" or name == "tests.replica.manual_replica"

        saved = {name: sys.modules.pop(name) for name in list(sys.modules) if is_affected(name)}
        sys.path.insert(0, str(code.directory))
        try:
            assert importlib.import_module("kvgossip").__file__.startswith(str(code.directory))
            return importlib.import_module("tests.replica.manual_replica")
        finally:
            del sys.path[0]
            for name in [name for name in sys.modules if is_affected(name)]:
                del sys.modules[name]
            sys.modules.update(saved)
            vars(sys.modules["tests.replica"]).pop("manual_replica", None)
