"""A browser tab that the tests of one module share."""

from collections.abc import Iterator

import pytest

from tests.clients.tab import Tab, open_tab
from tests.faults.conftest import need


@pytest.fixture(scope="module")
def tab(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Tab]:
    need("chromium")
    with open_tab(tmp_path_factory.mktemp("browser")) as tab:
        yield tab
