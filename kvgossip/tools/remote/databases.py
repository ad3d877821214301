r"""Finds where a node stores the keys of Redis clients (``model/database_names.py``).

The binary key ``app:\xff`` is stored under ``@kvgossip-db/0/app:``, so a command that covers all keys with
the prefix ``app:`` has to read two ranges.
"""

import os

from kvgossip.model.database_names import with_binary_prefix
from kvgossip.tools.remote.client import Client
from kvgossip.tools.remote.nodes import Nodes


def stored_prefixes(nodes: Nodes, prefix: str) -> list[str]:
    """Return the prefixes of the stored names of all keys that start with ``prefix``, in key order."""
    prefixes = [os.fsdecode(stored) for stored in with_binary_prefix(os.fsencode(prefix))]
    return prefixes if len(prefixes) > 1 and node_has_databases(nodes) else [prefix]


def node_has_databases(nodes: Nodes) -> bool:
    return bool(Client(nodes).read_account()["redis_databases"] > 1)
