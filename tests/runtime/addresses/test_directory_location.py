"""Tests the location string by which a node detects that its data directory is a copy."""

from pathlib import Path
from socket import gethostname

from kvgossip.model.ids import Address
from kvgossip.runtime.settings import Settings
from kvgossip.runtime.startup import _directory_location


def test_inferred_address_does_not_change_the_directory_location(tmp_path: Path) -> None:
    """The address may change on restart. The format matches 0.2.0, so an upgrade is no change either."""
    inode = tmp_path.stat().st_ino
    alone, joined = Settings(data_dir=tmp_path), Settings(data_dir=tmp_path, seeds=("n2",))
    wildcard = Settings(data_dir=tmp_path, seeds=("n2",), peer_listen="0.0.0.0:7709")
    expected = f"127.0.0.1:7701 {gethostname()} {inode}"
    assert _directory_location(alone, Address("127.0.0.1:7701")) == expected
    assert (
        _directory_location(joined, Address("n1:7701"))
        == _directory_location(joined, Address("10.0.0.1:7701"))
        == expected
    )
    assert (
        _directory_location(wildcard, Address("n1:7709")) == f"{gethostname()}:7709 {gethostname()} {inode}"
    )
