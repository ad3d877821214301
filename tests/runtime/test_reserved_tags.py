"""Tests when a node tells its peers that it is merely named after its host."""

from pathlib import Path
from types import SimpleNamespace

import pytest

from kvgossip.runtime import reserved_tags


@pytest.mark.parametrize(
    ("name", "hosts", "is_mounted", "expected"),
    [
        ("box", "127.0.1.1 box", False, True),
        ("box", "10.0.0.5 box", False, True),
        ("chosen", "127.0.1.1 box", False, False),
        ("box", "127.0.0.1 localhost\n10.244.0.5\tbox.web.default.svc box", True, False),
        ("box", "127.0.1.1 box\n10.0.0.5 other # box\n", True, True),  # a container on the host's network
    ],
)
def test_only_an_operator_or_a_container_runtime_chooses_a_name(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path, name: str, hosts: str, is_mounted: bool, expected: bool
) -> None:
    device = SimpleNamespace(st_dev=tmp_path.stat().st_dev + is_mounted)
    hosts_file = SimpleNamespace(parent=tmp_path, stat=lambda: device, read_text=lambda encoding: hosts)
    monkeypatch.setattr(reserved_tags, "_HOSTS_FILE", hosts_file)
    monkeypatch.setattr(reserved_tags, "default_node_name", lambda: "box")
    assert reserved_tags.is_named_after_host(name) == expected
