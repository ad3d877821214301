"""Names the keys in which nodes differ when a convergence check fails.

Checks are polled, so they compare only Merkle roots. The keys are read when a failure is reported, by the
``repr`` of the check's result, which both pytest and ``until`` show.
"""

import json
import os
import subprocess
import sys
from collections import defaultdict
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass

from kvgossip.model.ids import Key, Kind
from kvgossip.replica.replica import Replica

KEYS_MAX = 5
KEY_CHARS_MAX = 60
EXPORT_TIMEOUT_S = 20

Rows = Mapping[str, object]
"""What one node holds, by the kind and name of each key."""


@dataclass(frozen=True, repr=False)
class Convergence:
    """The result of a check, which is used like a bool."""

    is_reached: bool
    explain: Callable[[], str]

    def __bool__(self) -> bool:
        return self.is_reached

    def __repr__(self) -> str:
        return "<converged>" if self.is_reached else f"<not converged: {self.explain()}>"


class Roots(set[str]):
    """The distinct Merkle roots of some replicas."""

    def __init__(self, replicas: Iterable[tuple[str, Replica]]) -> None:
        self._replicas = list(replicas)
        super().__init__(replica.status().root for _, replica in self._replicas)

    def __repr__(self) -> str:
        return f"<{len(self)} roots: {self.explain()}>" if len(self) > 1 else repr(set(self))

    def explain(self) -> str:
        return differing_keys((name, replica_rows(replica)) for name, replica in self._replicas)


def differing_keys(nodes: Iterable[tuple[str, Rows]]) -> str:
    """Count the keys that differ, and name the first few with the nodes that lack them or disagree."""
    held = list(nodes)
    keys = sorted(
        key
        for key in {key for _, rows in held for key in rows}
        if any(key not in rows or rows[key] != held[0][1][key] for _, rows in held)
    )
    if not keys:
        return "no key differs"
    shown = [f"{key[:KEY_CHARS_MAX]} ({_difference(key, held)})" for key in keys[:KEYS_MAX]]
    count = "1 key differs" if len(keys) == 1 else f"{len(keys)} keys differ"
    return f"{count}: {', '.join(shown)}{', ...' if keys[KEYS_MAX:] else ''}"


def key_label(key: Key) -> str:
    return f"{Kind(key[0]).name.lower()}/{repr(key[1:])[2:-1]}"


def replica_rows(replica: Replica) -> Rows:
    """All entries, including tombstones."""
    rows = replica.rows.scan(Key(b""), None, rows_max=1 << 30, bytes_max=1 << 40)
    return {key_label(key): entry for key, entry, _ in rows}


def differing_exports(exports: Iterable[tuple[str, subprocess.CompletedProcess[str]]]) -> str:
    """Like ``differing_keys``, for each node's ``kvgossip export``, which omits tombstones."""
    held, failures = [], ""
    for name, done in exports:
        if done.returncode:
            failures += f"; the export of {name} failed: {done.stderr.strip()[-120:]}"
            continue
        rows = defaultdict(list)
        for line in done.stdout.splitlines():
            if "key" in (item := json.loads(line)):
                rows[f"{item.get('kind', 'kv')}/{item['key']}"].append(line)
        held.append((name, dict(rows)))
    return f"of the live keys, {differing_keys(held)}{failures}"


def differing_at(addresses: Iterable[str], *, token: str | None = None) -> str:
    """Like ``differing_exports``, for the nodes whose HTTP APIs are at these addresses."""
    command = [sys.executable, "-m", "kvgossip", "export", "--allow-partial", "--url"]
    environment = os.environ | ({"KVGOSSIP_TOKEN": token} if token else {})

    def export(address: str) -> subprocess.CompletedProcess[str]:
        try:
            return subprocess.run(
                [*command, f"http://{address}"],
                capture_output=True,
                text=True,
                env=environment,
                check=False,
                timeout=EXPORT_TIMEOUT_S,
            )
        except subprocess.TimeoutExpired:
            return subprocess.CompletedProcess(command, 1, "", "no response")

    return differing_exports((address, export(address)) for address in addresses)


def _difference(key: str, held: list[tuple[str, Rows]]) -> str:
    if lacking := [name for name, rows in held if key not in rows]:
        return f"missing at {' '.join(lacking)}"
    (first, expected), *others = held
    return f"{first} against {' '.join(name for name, rows in others if rows[key] != expected[key])}"
