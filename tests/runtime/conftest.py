import pytest

from kvgossip.runtime.transport import connector, dial_scheduler


@pytest.fixture
def quick_redial(monkeypatch: pytest.MonkeyPatch) -> None:
    """Redial a lost or unreachable peer at the next tick instead of after a second."""
    monkeypatch.setattr(connector, "RETRY_S", 0.05)
    monkeypatch.setattr(dial_scheduler, "REDIAL_ALL_INTERVAL_S", 0.05)
