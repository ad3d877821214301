import pytest

from kvgossip.runtime.transport import secret_mismatch as secret_vote
from kvgossip.runtime.transport import transport


@pytest.fixture
def quick_vote(monkeypatch: pytest.MonkeyPatch) -> None:
    """Log a refusal that may be about secrets at once, instead of collecting others for two seconds."""
    monkeypatch.setattr(secret_vote, "VOTE_S", 0.0)
    monkeypatch.setattr(transport, "CALM_TICK_S", 0.1)
