"""Tests that only aiohttp's public API is used, so that every supported version works."""

import inspect
import re

import pytest

from kvgossip.runtime.transport.websocket import AcceptedSocket, DialedSocket
from tests.import_graph import PACKAGE, imports_of

PUBLIC = {"aiohttp", "aiohttp.abc", "aiohttp.web"}


def private_names(kind: type) -> set[str]:
    """Return the private methods and attributes that a class's source defines or uses."""
    return set(re.findall(r"(?:\bself\.|\bsuper\(\)\.|\bdef )(_[a-z]\w*)", inspect.getsource(kind)))


@pytest.mark.parametrize("kind", [AcceptedSocket, DialedSocket])
def test_subclasses_share_no_private_names_with_aiohttp(kind: type) -> None:
    bases = [base for base in kind.__mro__ if base.__module__.startswith("aiohttp.")]
    assert bases
    assert not private_names(kind) & set().union(*map(private_names, bases))


def test_no_module_imports_aiohttp_internals() -> None:
    imported = {
        name
        for path in PACKAGE.rglob("*.py")
        if "aiohttp" in path.read_text()
        for module, names in imports_of(path)
        if module.split(".")[0] == "aiohttp"
        for name in (module, *(f"{module}.{name}" for name in names if name.startswith("_")))
    }
    assert "aiohttp" in imported
    assert imported <= PUBLIC
