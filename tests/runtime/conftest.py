from contextlib import AsyncExitStack

import pytest

from kvgossip.runtime.event_loop import run
from kvgossip.runtime.transport import connector, dial_scheduler
from tests.runtime.coroutine_tests import running_with

pytest_pyfunc_call = running_with(run)


@pytest.fixture
def stack() -> AsyncExitStack:
    """What an ``async def`` test starts on it is stopped when the test ends."""
    return AsyncExitStack()


@pytest.fixture
def quick_redial(monkeypatch: pytest.MonkeyPatch) -> None:
    """Redial a lost or unreachable peer at the next tick instead of after a second."""
    monkeypatch.setattr(connector, "RETRY_S", 0.05)
    monkeypatch.setattr(dial_scheduler, "REDIAL_ALL_INTERVAL_S", 0.05)
