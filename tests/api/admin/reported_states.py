"""States that a node reports, and that take long to reach with real nodes: lag, and members' accounts."""

from dataclasses import replace

import pytest

from kvgossip.config import FEATURES_MIN
from kvgossip.model.ids import ReplicaId
from kvgossip.model.member import AccountMode
from kvgossip.replica.interface.status import Lag, LagReason
from kvgossip.replica.replica import Replica
from tests.api.server import RunningServer

BEHIND = Lag(LagReason.REPLICATION, 14_237, 3_900_000, 5_000, 1_400_000, 447.3, 124_000.0, 31_450, 0)
UNKNOWN = replace(BEHIND, missing_entries=None, missing_bytes=None, remaining_ms=None)
STALLED = replace(BEHIND, entries_per_s=0.0, bytes_per_s=0.0, remaining_ms=None, stalled_ms=42_000)


def set_members(monkeypatch: pytest.MonkeyPatch, server: RunningServer, descriptions: str) -> None:
    """Make the node see members n1, n2, ..., each described as ``MODE[:DIGEST[:STATE]]``."""
    local = server.node.replica.members(server.node.now())[0]
    statuses = []
    for number, description in enumerate(descriptions.split(), start=1):
        mode, digest, state = (*description.split(":"), "", "")[:3]
        member = replace(
            local.member,
            name=f"n{number}",
            account_mode=AccountMode.UNKNOWN if mode == "old" else AccountMode[mode.upper()],
            accounts_digest=int(digest or 0),
            features=FEATURES_MIN - 1 if mode == "old" else FEATURES_MIN,
        )
        successor = ReplicaId(1) if state == "replaced" else None
        state = "down" if successor else state or "alive"
        statuses.append(replace(local, member=member, state=state, replaced_by=successor))
    monkeypatch.setattr(Replica, "members", lambda replica, now: statuses)
