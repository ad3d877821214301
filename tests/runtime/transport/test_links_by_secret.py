"""Tests that a secret alone gives encrypted links, and that TLS downgrades are rejected."""

import asyncio
import re
from collections.abc import Callable, Coroutine
from contextlib import AsyncExitStack
from pathlib import Path

import pytest

from kvgossip.runtime.event_loop import run
from kvgossip.runtime.transport import link_opener
from kvgossip.runtime.transport.rejection_messages import TLS_DOWNGRADED
from kvgossip.security.tls.certificate import CertificateFiles
from kvgossip.security.tls.contexts import PortTls, ReloadableTls
from kvgossip.security.tls.self_signed import make_self_signed
from tests.middleboxes import Alerter, Blackhole, Decrypter, Denier, Resetter, Stripper, Tap, TlsBlocker
from tests.runtime.nodes import alive_count, start_cluster, start_node
from tests.runtime.peers import LoopbackPeer
from tests.security.certificates import write_authority, write_certificate
from tests.suites import cases
from tests.waiting import until_async

SECRET = b"a secret for these tests"


def tls(kind: str, directory: Path) -> PortTls | None:
    """``kind`` is "own" (self-signed), "none", or a mode such as "require" or "ca-allow"."""
    if kind == "none":
        return None
    if kind == "own":
        return PortTls(make_self_signed(), is_required=False)
    cert = write_certificate(directory / f"{kind}.pem")
    ca = write_authority(directory) if kind.startswith("ca-") else None
    return ReloadableTls(
        "nodes",
        CertificateFiles(cert, ca=ca),
        is_required="require" in kind,
        report=lambda name, fields: None,
    )


def reasons(peer: LoopbackPeer) -> str:
    return "; ".join(f"{event.name}: {event.fields['reason']}" for event in peer.events)


@pytest.mark.parametrize("other", ["own", "allow", "require"])
@pytest.mark.parametrize("dials_first", [True, False])
async def test_self_signed_certificate_gives_an_encrypted_link(
    tmp_path: Path, other: str, dials_first: bool
) -> None:
    async with (
        LoopbackPeer(secret=SECRET, tls=tls("own", tmp_path)) as self_signed,
        LoopbackPeer(secret=SECRET, tls=tls(other, tmp_path)) as second,
    ):
        dialer, acceptor = (self_signed, second) if dials_first else (second, self_signed)
        dialer.send(acceptor, b"there")
        await until_async(lambda: acceptor.frames == [b"there"])
        assert acceptor.transport.links()[dialer.address].is_encrypted
        assert dialer.transport.links()[acceptor.address].is_encrypted
        assert not self_signed.events
        assert not second.events


@pytest.mark.parametrize("dials_first", [True, False])
@pytest.mark.parametrize(
    ("other", "advice", "other_advice"),
    [
        ("none", "it has no secret; give it --secret-file", ""),
        (
            "ca-allow",
            "it accepts only certificates that its --tls-ca has signed: give this node one",
            "it has no certificate that this node's --tls-ca has signed: give it one",
        ),
    ],
)
async def test_unencrypted_link_is_logged_with_the_fix(
    tmp_path: Path, other: str, advice: str, other_advice: str, dials_first: bool
) -> None:
    async with (
        LoopbackPeer(secret=SECRET, tls=tls("own", tmp_path)) as self_signed,
        LoopbackPeer(secret=SECRET, tls=tls(other, tmp_path)) as second,
    ):
        dialer, acceptor = (self_signed, second) if dials_first else (second, self_signed)
        dialer.send(acceptor, b"there")
        await until_async(lambda: acceptor.frames == [b"there"])
        assert not dialer.transport.links()[acceptor.address].is_encrypted
        assert self_signed.event_names() == ["peer-without-tls"]
        assert reasons(self_signed).endswith(advice)
        assert second.event_names() == (["peer-without-tls"] if other_advice else [])
        assert reasons(second).endswith(other_advice)


async def test_ca_requirement_is_logged_on_both_sides(tmp_path: Path) -> None:
    async with (
        LoopbackPeer(secret=SECRET, tls=tls("own", tmp_path)) as self_signed,
        LoopbackPeer(secret=SECRET, tls=tls("ca-require", tmp_path)) as strict,
    ):
        self_signed.send(strict)
        await until_async(lambda: bool(self_signed.events and strict.events))
        assert "--tls-ca has signed: give this node" in reasons(self_signed)
        assert "--tls-ca has signed: give it" in reasons(strict)
    async with (
        LoopbackPeer(secret=SECRET, tls=tls("own", tmp_path)) as self_signed,
        LoopbackPeer(secret=SECRET, tls=tls("ca-require", tmp_path)) as strict,
    ):
        strict.send(self_signed)
        await until_async(lambda: bool(strict.events))
        assert "this node's --tls-ca" in reasons(strict)
        assert not self_signed.connected


async def test_nodes_with_a_secret_use_tls_without_certificate_warnings(tmp_path: Path) -> None:
    (tmp_path / "secret").write_bytes(SECRET)
    async with AsyncExitStack() as stack:
        first = await start_node(stack, "n1", secret_file=tmp_path / "secret")
        second = await start_node(stack, "n2", secret_file=tmp_path / "secret", seeds=(first.peer,))
        await until_async(lambda: alive_count(first) == alive_count(second) == 2)
        assert first.links()[second.peer].is_encrypted
        assert second.links()[first.peer].is_encrypted
        assert first.certificate_terms() == []
    assert not {
        event for event in first.logged() + second.logged() if "certificate" in event or "tls" in event
    }


async def test_links_are_unencrypted_without_a_secret(stack: AsyncExitStack) -> None:
    first, second = await start_cluster(stack, 2)
    assert not first.links()[second.peer].is_encrypted


@cases("kind", [Resetter, TlsBlocker, Denier, Alerter, Stripper], quick=3)
@cases("run", [run, asyncio.run], quick=1)
async def test_tls_downgrade_is_rejected_and_logged_on_both_sides(
    tmp_path: Path, kind: type[Tap], run: Callable[[Coroutine[None, None, None]], None]
) -> None:
    async with (
        LoopbackPeer(secret=SECRET, tls=tls("own", tmp_path)) as first,
        LoopbackPeer(secret=SECRET, tls=tls("own", tmp_path)) as second,
        kind(second.address) as relay,
    ):
        first.send(relay.address, b"a value")
        await until_async(lambda: bool(first.events and second.events))
        assert TLS_DOWNGRADED in reasons(first)
        assert TLS_DOWNGRADED in reasons(second)
        assert not first.connected
        assert not second.connected


@pytest.mark.usefixtures("undelayed_mismatch_log")
async def test_decrypting_relay_is_rejected_and_logged_on_both_sides(tmp_path: Path) -> None:
    async with (
        LoopbackPeer(secret=SECRET, tls=tls("own", tmp_path)) as first,
        LoopbackPeer(secret=SECRET, tls=tls("own", tmp_path)) as second,
        Decrypter(second.address) as relay,
    ):
        first.send(relay.address, b"a value")
        await until_async(lambda: bool(first.events and second.events))
        for peer in (first, second):
            assert re.search("something between .* decrypts .* let them connect directly", reasons(peer))
        assert not first.connected
        assert not second.connected


async def test_dropped_tls_traffic_opens_no_link_and_suggests_a_firewall(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(link_opener, "OPENING_TIMEOUT_S", 0.5)
    async with (
        LoopbackPeer(secret=SECRET, tls=tls("own", tmp_path)) as first,
        LoopbackPeer(secret=SECRET, tls=tls("own", tmp_path)) as second,
        Blackhole(second.address) as relay,
    ):
        first.send(relay.address, b"a value")
        await until_async(lambda: "does the firewall allow the port" in reasons(first))
        assert not first.connected
        assert not second.connected
