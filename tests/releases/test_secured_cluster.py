"""The current code uses the files that a release's ``kvgossip init`` and invitations have written."""

import json
from pathlib import Path

import pytest

import kvgossip
from kvgossip.lab.local_cluster import free_addresses
from kvgossip.store.directory.files import CA_CERT, CA_KEY, SECRET
from tests.releases.nodes import Code, error_lines
from tests.releases.release import CURRENT, LAST, RELEASES, Release, cases_of, unpack
from tests.releases.secured import (
    ADMIN,
    APP,
    CLUSTER,
    FIRST,
    INVITED,
    invite,
    output_of,
    run,
    serving,
    wait_converged,
)

pytestmark = pytest.mark.slow

WITH_INIT = [release for release in RELEASES if release.has_init]


def read_secrets(directory: Path) -> list[bytes]:
    files = [f"{node}/{name}" for node in (FIRST, INVITED) for name in (SECRET, CA_CERT, CA_KEY)]
    return [(directory / file).read_bytes() for file in (*files, ADMIN)]


@pytest.mark.parametrize("old", cases_of(WITH_INIT, in_ci=(WITH_INIT[0], LAST)))
def test_the_directories_and_credentials_files_of_a_release_stay_in_use(old: Release, tmp_path: Path) -> None:
    unpack(old.data, tmp_path)
    admin, app, secrets = tmp_path / ADMIN, tmp_path / APP, read_secrets(tmp_path)
    CURRENT.run("-m", "kvgossip", "init", "--data-dir", tmp_path / FIRST)  # which must change nothing
    one, two, three = (free_addresses(2) for _ in range(3))
    with (
        serving(CURRENT, tmp_path / FIRST, *one, "--seeds", two[1]) as first,
        serving(CURRENT, tmp_path / INVITED, *two, "--seeds", one[1]) as invited,
    ):
        wait_converged(CURRENT, [first, invited], admin)
        with serving(CURRENT, tmp_path / "new", *three, *invite(CURRENT, invited, admin)) as new:
            wait_converged(CURRENT, [first, invited, new], admin)
            for node in (first, invited, new):
                with kvgossip.Client(f"https://{node.api}", credentials_file=app) as kv:
                    assert kv.get("app/color") == "blue"
                    kv.set(f"app/{node.name}", "written")
                assert "lacks a permission" in run(CURRENT, node, app, "set", "other", "refused").stderr
                assert error_lines(node) == []
            assert json.loads(output_of(CURRENT, new, admin, "status", "-o", "json"))["cluster"] == CLUSTER
            members = json.loads(output_of(CURRENT, new, admin, "members", "-o", "json"))["members"]
            assert [member["profile"] for member in members] == ["wan"] * 3
    assert read_secrets(tmp_path) == secrets


@pytest.mark.parametrize("issuer", ["old", "new"])
def test_either_release_invites_the_other(released: Code, tmp_path: Path, issuer: str) -> None:
    """The commands are those of the release that the node does not run."""
    code, other = (released, CURRENT) if issuer == "old" else (CURRENT, released)
    admin, one, two = tmp_path / ADMIN, free_addresses(2), free_addresses(2)
    code.run("-m", "kvgossip", "init", "--data-dir", tmp_path / FIRST, "--node", FIRST, "--listen", one[0])
    with serving(code, tmp_path / FIRST, *one) as first:
        wait_converged(other, [first], admin)
        with serving(other, tmp_path / INVITED, *two, *invite(other, first, admin)) as invited:
            wait_converged(other, [first, invited], admin)
            output_of(code, invited, admin, "set", "key", "value", "--replicas", "all")
            assert output_of(other, first, admin, "get", "key") == "value"
