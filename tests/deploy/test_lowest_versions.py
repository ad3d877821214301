"""``make test-oldest`` installs exactly the lower bounds that pyproject.toml declares."""

import tomllib

import pytest

from scripts.lowest_versions import lowest_versions
from tests.docs.markdown import ROOT

PYPROJECT = """
build-system.requires = ["backend>=7"]
project.dependencies = ["capped>=3.11,<4", "marked>=0.2; sys_platform != 'win32'"]
project.optional-dependencies.plots = ["extra>=1"]
dependency-groups.test = ["pinned==6.1"]
"""


def test_every_kind_of_dependency_is_pinned() -> None:
    pins = ["backend==7", "capped==3.11", "marked==0.2; sys_platform != 'win32'", "extra==1", "pinned==6.1"]
    assert lowest_versions(PYPROJECT) == pins


def test_every_dependency_needs_a_lower_bound() -> None:
    assert lowest_versions((ROOT / "pyproject.toml").read_text("utf-8"))
    with pytest.raises(ValueError, match="'extra'"):
        lowest_versions(PYPROJECT.replace("extra>=1", "extra"))


def test_no_python_gets_fewer_dependencies_than_another() -> None:
    project = tomllib.loads((ROOT / "pyproject.toml").read_text("utf-8"))["project"]
    assert not [item for item in project["dependencies"] if "python_version" in item]
