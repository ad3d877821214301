"""``load`` stores every item of a mounted ConfigMap, Secret or projected volume, and reports other links."""

from pathlib import Path

import pytest

from kvgossip.cli.data.load import find_files

VERSION = "..2027_01_04_05_00_00.123456789"
ITEMS = ("app.conf", ".dockerconfigjson", "tls/private/key.pem", "tls/ca.pem")


def mount(volume: Path) -> None:
    """Lay out ``ITEMS`` as the kubelet does."""
    for item in ITEMS:
        (volume / VERSION / item).parent.mkdir(parents=True, exist_ok=True)
        (volume / VERSION / item).write_text(item)
    (volume / "..data").symlink_to(VERSION)
    for name in {item.partition("/")[0] for item in ITEMS}:
        (volume / name).symlink_to(f"..data/{name}")


def scan(directory: Path) -> tuple[list[str], list[str]]:
    omitted: list[str] = []
    keys = sorted(file.key.decode() for file in find_files(directory, "", omitted.append))
    return keys, [text.partition(": ")[0].removeprefix(f"{directory}/") for text in omitted]


@pytest.mark.parametrize("folder", ["", "etc/secret/"])
def test_every_item_of_a_volume_is_found_under_its_own_name(tmp_path: Path, folder: str) -> None:
    mount(tmp_path / folder)
    (tmp_path / folder / "..data_tmp").symlink_to(VERSION)
    keys = sorted(f"{folder}{version}{item}" for item in ITEMS for version in ("", f"{VERSION}/"))
    assert scan(tmp_path) == (keys, [])


def test_other_links_in_a_volume_are_reported(tmp_path: Path) -> None:
    mount(tmp_path)
    (tmp_path / "alias").symlink_to("..data/tls")
    (tmp_path / VERSION / "loop").symlink_to("..")
    (tmp_path / "loop").symlink_to("..data/loop")
    assert scan(tmp_path)[1] == ["alias", "loop", f"{VERSION}/loop"]


def test_a_data_link_that_leaves_the_directory_is_reported(tmp_path: Path) -> None:
    mount(tmp_path / "elsewhere")
    (tmp_path / "here").mkdir()
    (tmp_path / "here/..data").symlink_to(f"../elsewhere/{VERSION}")
    (tmp_path / "here/tls").symlink_to("..data/tls")
    assert scan(tmp_path / "here") == ([], ["..data", "tls"])
