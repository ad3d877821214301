import pytest

from kvgossip.runtime.transport import connector


@pytest.fixture
def quick_redial(monkeypatch: pytest.MonkeyPatch) -> None:
    """Redial a lost or unreachable peer at the next tick instead of after a second."""
    monkeypatch.setattr(connector, "RETRY_S", 0.05)
