from pathlib import Path

import pytest

from tests.tools.data.contents import RunImport, import_as


@pytest.fixture
def run_import(tmp_path: Path) -> RunImport:
    return import_as(tmp_path / "file")
