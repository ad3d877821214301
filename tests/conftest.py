"""Keep the garbage collector away from what pytest collects.

The test modules and their items live until the end of the run. Walking them takes about a third of the
collection phase, and every later full collection would walk them again in the middle of some test.
"""

from collections.abc import Generator

import pytest

from kvgossip.runtime.loop import freeze_what_started, without_collections


@pytest.hookimpl(wrapper=True)
def pytest_collection() -> Generator[None, object, object]:
    with without_collections():
        result = yield
        freeze_what_started()
    return result
