"""Encryption and compression of the links between a release and the present code."""

from pathlib import Path

import pytest

from tests.faults.calls import put, status
from tests.releases.nodes import Code, MixedCluster
from tests.releases.release import CURRENT
from tests.security.certificates import write_authority, write_certificate

pytestmark = pytest.mark.slow


def test_links_between_versions_that_both_have_a_certificate_are_encrypted(
    released: Code, cluster: MixedCluster, tmp_path: Path
) -> None:
    flags = ("--tls", "allow", "--tls-cert", str(write_certificate(tmp_path / "node.pem")))
    for name, code in (("old", released), ("new", CURRENT)):
        cluster.add(name, code, flags=flags)
    cluster.wait_converged()
    assert not any('"peer-without-tls"' in node.log.read_text() for node in cluster.nodes)


@pytest.mark.parametrize(
    ("flags", "is_encrypted"),
    [((), True), (("--tls", "allow"), True), (("--tls", "allow", "--tls-ca"), False)],
    ids=["require", "allow", "authority"],
)
def test_a_secret_alone_is_enough_beside_a_release_that_has_a_certificate(
    released: Code, cluster: MixedCluster, tmp_path: Path, flags: tuple[str, ...], is_encrypted: bool
) -> None:
    old = cluster.add("old", released, flags=with_certificate(tmp_path, flags))
    new = cluster.add("new", CURRENT)
    cluster.wait_converged()
    assert status(new)["unencrypted_links"] == ([] if is_encrypted else [old.peer])


@pytest.mark.parametrize("is_old_first", [True, False])
def test_a_link_with_a_release_is_encrypted_by_the_secret_alone_and_compressed(
    released: Code, cluster: MixedCluster, is_old_first: bool
) -> None:
    always = ("--peer-compression", "always")
    nodes = (("old", released), ("new", CURRENT))
    added = {
        name: cluster.add(name, code, flags=always)
        for name, code in (nodes if is_old_first else reversed(nodes))
    }
    cluster.wait_converged()
    assert [status(node)["unencrypted_links"] for node in cluster.nodes] == [[], []]
    for name, node in added.items():
        assert put(node, name, "compressible " * 1_000).status < 300
    cluster.wait_converged()
    assert status(added["new"])["counters"]["frame_bytes_saved"] > 0
    assert status(added["old"])["counters"].get("frames_refused", 0) == 0


def with_certificate(directory: Path, flags: tuple[str, ...]) -> tuple[str, ...]:
    """``flags`` for a node with a certificate for other nodes; ``--tls-ca`` may be the last one."""
    authority = (str(write_authority(directory)),) if flags[-1:] == ("--tls-ca",) else ()
    return ("--peer-tls-cert", str(write_certificate(directory / "node.pem")), *flags, *authority)
