"""Lets a test reach the connection limit with a few connections."""

import pytest

from kvgossip.runtime.listeners import connection_limits


def limit_connections(monkeypatch: pytest.MonkeyPatch, count: int) -> None:
    """Limit each port to ``count`` connections, as on a host that allows no more than the minimum."""
    monkeypatch.setattr(connection_limits, "CONNECTIONS_MIN", count)
    monkeypatch.setattr(connection_limits.ConnectionLimits, "_affordable_count", 0)
