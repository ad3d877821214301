"""A secret is enough for encrypted links: which nodes get one, and who breaks TLS between two gets none."""

import asyncio
import re
from collections.abc import Callable, Coroutine
from contextlib import AsyncExitStack
from pathlib import Path

import pytest

from kvgossip.runtime.event_loop import run
from kvgossip.runtime.transport import websocket
from kvgossip.runtime.transport.rejection_messages import TLS_IS_BROKEN
from kvgossip.security.tls.certificate import CertificateFiles
from kvgossip.security.tls.contexts import PortTls, RenewableTls
from kvgossip.security.tls.self_signed import make_certificate
from tests.middleboxes import Alerter, Breaker, Decrypter, Denier, Resetter, Stripper, Swallower, Tap
from tests.runtime.nodes import Loopback, alive, cluster, started
from tests.runtime.peers import Peer, until
from tests.security.certificates import write_authority, write_certificate

SECRET = b"a secret for these tests"


def tls(kind: str, folder: Path) -> PortTls | None:
    """``kind``: *own*, made by the node; *none*; or a given certificate: *require*, *ca-allow* and so on."""
    if kind == "none":
        return None
    if kind == "own":
        return PortTls(make_certificate(), is_required=False)
    cert = write_certificate(folder / f"{kind}.pem")
    ca = write_authority(folder) if kind.startswith("ca-") else None
    return RenewableTls(
        "nodes",
        CertificateFiles(cert, ca=ca),
        is_required="require" in kind,
        report=lambda name, fields: None,
    )


def reasons(peer: Peer) -> str:
    return "; ".join(f"{event.name}: {event.fields['reason']}" for event in peer.events)


@pytest.mark.parametrize("other", ["own", "allow", "require"])
@pytest.mark.parametrize("dials_first", [True, False])
def test_a_certificate_of_its_own_is_enough_for_an_encrypted_link(
    tmp_path: Path, other: str, dials_first: bool
) -> None:
    async def main() -> None:
        async with (
            Peer(secret=SECRET, tls=tls("own", tmp_path)) as own,
            Peer(secret=SECRET, tls=tls(other, tmp_path)) as two,
        ):
            dialler, acceptor = (own, two) if dials_first else (two, own)
            dialler.send(acceptor, b"there")
            await until(lambda: acceptor.frames == [b"there"])
            assert acceptor.transport.links()[dialler.address].is_encrypted
            assert dialler.transport.links()[acceptor.address].is_encrypted
            assert not own.events
            assert not two.events

    run(main())


@pytest.mark.parametrize("dials_first", [True, False])
@pytest.mark.parametrize(
    ("other", "to_own", "to_other"),
    [
        ("none", "it has no secret; give it --secret-file", ""),
        (
            "ca-allow",
            "it accepts only certificates that its --tls-ca has signed: give this node one",
            "it has no certificate that this node's --tls-ca has signed: give it one",
        ),
    ],
)
def test_a_link_without_tls_is_told_with_what_would_encrypt_it(
    tmp_path: Path, other: str, to_own: str, to_other: str, dials_first: bool
) -> None:
    async def main() -> None:
        async with (
            Peer(secret=SECRET, tls=tls("own", tmp_path)) as own,
            Peer(secret=SECRET, tls=tls(other, tmp_path)) as two,
        ):
            dialler, acceptor = (own, two) if dials_first else (two, own)
            dialler.send(acceptor, b"there")
            await until(lambda: acceptor.frames == [b"there"])
            assert not dialler.transport.links()[acceptor.address].is_encrypted
            assert own.event_names() == ["peer-without-tls"]
            assert reasons(own).endswith(to_own)
            assert two.event_names() == (["peer-without-tls"] if to_other else [])
            assert reasons(two).endswith(to_other)

    run(main())


def test_a_node_that_requires_certificates_of_an_authority_says_so_on_both_sides(tmp_path: Path) -> None:
    async def main() -> None:
        async with (
            Peer(secret=SECRET, tls=tls("own", tmp_path)) as own,
            Peer(secret=SECRET, tls=tls("ca-require", tmp_path)) as strict,
        ):
            own.send(strict)
            await until(lambda: bool(own.events and strict.events))
            assert "it accepts only certificates that its --tls-ca has signed: give this node" in reasons(own)
            assert "it has no certificate that this node's --tls-ca has signed: give it one" in reasons(
                strict
            )
        async with (
            Peer(secret=SECRET, tls=tls("own", tmp_path)) as own,
            Peer(secret=SECRET, tls=tls("ca-require", tmp_path)) as strict,
        ):
            strict.send(own)
            await until(lambda: bool(strict.events))
            assert "give it one that this node's --tls-ca has signed" in reasons(strict)
            assert not own.connected

    run(main())


def test_nodes_with_a_secret_make_a_certificate_and_warn_of_no_end(tmp_path: Path) -> None:
    (tmp_path / "secret").write_bytes(SECRET)

    async def main() -> None:
        async with AsyncExitStack() as stack:
            one = Loopback("n1", secret_file=tmp_path / "secret")
            await started(stack, one)
            two = Loopback("n2", secret_file=tmp_path / "secret", seeds=(one.peer,))
            await started(stack, two)
            await until(lambda: alive(one) == alive(two) == 2)
            assert one.links()[two.peer].is_encrypted
            assert two.links()[one.peer].is_encrypted
            assert one.certificate_terms() == []
        assert not {
            event for event in one.logged() + two.logged() if "certificate" in event or "tls" in event
        }

    run(main())


def test_without_a_secret_nothing_would_prove_a_certificate_so_there_is_none() -> None:
    async def main() -> None:
        async with AsyncExitStack() as stack:
            one, two = await cluster(stack, 2)
            assert not one.links()[two.peer].is_encrypted

    run(main())


@pytest.mark.sampled(4)
@pytest.mark.parametrize("kind", [Resetter, Breaker, Denier, Alerter, Stripper])
@pytest.mark.parametrize("run", [run, asyncio.run])
def test_whoever_breaks_tls_between_two_nodes_gets_no_link_and_both_say_why(
    tmp_path: Path, kind: type[Tap], run: Callable[[Coroutine[None, None, None]], None]
) -> None:
    async def main() -> None:
        async with (
            Peer(secret=SECRET, tls=tls("own", tmp_path)) as one,
            Peer(secret=SECRET, tls=tls("own", tmp_path)) as two,
            kind(two.address) as between,
        ):
            one.send(between.address, b"a value")
            await until(lambda: bool(one.events and two.events))
            assert TLS_IS_BROKEN in reasons(one)
            assert TLS_IS_BROKEN in reasons(two)
            assert not one.connected
            assert not two.connected

    run(main())


@pytest.mark.usefixtures("quick_vote")
def test_whoever_decrypts_between_two_nodes_gets_no_link_and_both_say_why(tmp_path: Path) -> None:
    async def main() -> None:
        async with (
            Peer(secret=SECRET, tls=tls("own", tmp_path)) as one,
            Peer(secret=SECRET, tls=tls("own", tmp_path)) as two,
            Decrypter(two.address) as between,
        ):
            one.send(between.address, b"a value")
            await until(lambda: bool(one.events and two.events))
            for peer in (one, two):
                assert re.search("something between .* decrypts .* let them connect directly", reasons(peer))
            assert not one.connected
            assert not two.connected

    run(main())


def test_whoever_swallows_tls_between_two_nodes_gets_no_link_and_a_firewall_is_suspected(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(websocket, "CONNECT_TIMEOUT_S", 0.5)

    async def main() -> None:
        async with (
            Peer(secret=SECRET, tls=tls("own", tmp_path)) as one,
            Peer(secret=SECRET, tls=tls("own", tmp_path)) as two,
            Swallower(two.address) as between,
        ):
            one.send(between.address, b"a value")
            await until(lambda: "does the firewall allow the port" in reasons(one))
            assert not one.connected
            assert not two.connected

    run(main())
