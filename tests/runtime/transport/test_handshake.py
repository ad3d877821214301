"""The opening handshake: who belongs together, and that nothing else opens a link."""

from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import replace

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvgossip.model.cluster_secret import ClusterSecret
from kvgossip.model.ids import Address
from kvgossip.runtime.transport.handshake import (
    BINDS_CHANNEL,
    HANDSHAKE_BYTES_MAX,
    Handshake,
    HandshakeError,
    Introduction,
    SelfReachedError,
    encode_refusal,
)
from kvgossip.runtime.transport.rejection_messages import RELEASE_IS_OUTDATED, TLS_IS_MISSING, TLS_IS_WANTED
from kvgossip.runtime.transport.tls_negotiation import TlsSign

KEY = b"k" * 32
GOLDEN_PROOFS = ["f390a284da643de7fade0339ee698cc4", "442bd829c94792606832e8e69edd2928"]
"""What release 0.3.0 computes between ``hello(1)`` and ``hello(2)`` with this key."""
SECRET = b"a secret that was typed"
MARKED = b"\xef\xbb\xbf" + SECRET
"""The same, as an editor on Windows saves it."""


def hello(number: int, *, cluster: str = "c", address: str | None = None, nonce: int = 0) -> Introduction:
    return Introduction(
        cluster=cluster,
        address=Address(address or f"10.0.0.{number}:7701"),
        instance=bytes([number]) * 16,
        nonce=TlsSign.PLAIN.value + bytes([number, nonce]) * 12,
    )


def converse(
    dialler: Handshake, acceptor: Handshake, tamper: Callable[[bytes], bytes] = bytes
) -> list[bytes]:
    """Carry frames between two sides until both fall silent; return them in order."""
    frames: list[bytes] = []
    sides, frame = [acceptor, dialler], dialler.start()
    while frame is not None:
        frames.append(frame)
        frame = sides[0].receive(tamper(frame))
        sides.reverse()
    return frames


def pair(
    first: Introduction, second: Introduction, *, keys: tuple[bytes, bytes] = (KEY, KEY)
) -> tuple[Handshake, Handshake]:
    return Handshake(first, keys[0], is_dialler=True), Handshake(second, keys[1], is_dialler=False)


def test_two_nodes_of_one_cluster_prove_the_secret_to_each_other() -> None:
    dialler, acceptor = pair(hello(1), hello(2))
    frames = converse(dialler, acceptor)
    assert dialler.is_done
    assert acceptor.is_done
    assert dialler.peer == hello(2)
    assert acceptor.peer is not None
    assert acceptor.peer.address == hello(1).address
    assert len(frames) == 4
    assert all(len(frame) <= HANDSHAKE_BYTES_MAX for frame in frames)


def test_another_cluster_is_refused_before_a_proof_is_shown() -> None:
    dialler, acceptor = pair(hello(1, cluster="blue"), hello(2, cluster="green"))
    first = dialler.start()
    assert first is not None
    with pytest.raises(HandshakeError, match=r"'blue'.*'green'") as caught:
        acceptor.receive(first)
    assert caught.value.peer == "10.0.0.1:7701"
    with pytest.raises(HandshakeError, match="'blue'") as told:
        dialler.receive(encode_refusal(caught.value))
    assert told.value.is_said_by_peer
    assert not dialler.is_done
    assert not acceptor.is_done


def test_another_wire_version_is_refused_and_both_versions_are_named() -> None:
    dialler, acceptor = pair(hello(1), hello(2))
    first = dialler.start()
    assert first is not None
    with pytest.raises(HandshakeError, match="wire version 9 and this node 1"):
        acceptor.receive(first[:9] + b"\x00\x09" + b"whatever that version says")


@pytest.mark.parametrize("wrong_side", [0, 1])
def test_a_wrong_secret_is_refused_by_whoever_holds_the_right_one(wrong_side: int) -> None:
    keys = (b"x" * 32, KEY) if wrong_side == 0 else (KEY, b"x" * 32)
    dialler, acceptor = pair(hello(1), hello(2), keys=keys)
    with pytest.raises(HandshakeError, match="secret"):
        converse(dialler, acceptor)
    assert not dialler.is_done
    assert not acceptor.is_done


def of_secret(number: int, secret: bytes, *, is_dialler: bool) -> Handshake:
    keys = ClusterSecret.derive("c", secret)
    return Handshake(hello(number), keys.plain_key, is_dialler=is_dialler)


@pytest.mark.parametrize("secrets", [(SECRET, MARKED), (MARKED, SECRET), (MARKED, MARKED)])
def test_a_byte_order_mark_in_a_secret_file_does_not_keep_nodes_apart(secrets: tuple[bytes, bytes]) -> None:
    dialler = of_secret(1, secrets[0], is_dialler=True)
    acceptor = of_secret(2, secrets[1], is_dialler=False)
    converse(dialler, acceptor)
    assert dialler.is_done
    assert acceptor.is_done


@pytest.mark.parametrize("is_old_dialler", [True, False])
def test_a_release_before_0_3_0_gets_a_refusal_that_names_the_remedy(is_old_dialler: bool) -> None:
    """Its nonce has no sign. Release 0.1.0 also proves another key, which must not read as a wrong secret."""
    old = Handshake(replace(hello(1), nonce=bytes(32)), b"x" * 32, is_dialler=is_old_dialler)
    present = Handshake(hello(2), KEY, is_dialler=not is_old_dialler)
    with pytest.raises(HandshakeError, match=r"upgrade through 0\.3\.0, or stop all nodes") as caught:
        converse(*((old, present) if is_old_dialler else (present, old)))
    assert caught.value.peer == old.address
    with pytest.raises(HandshakeError, match=r"upgrade them together$"):
        old.receive(encode_refusal(caught.value))
    assert not old.is_done
    assert not present.is_done


@pytest.mark.parametrize(
    ("sign", "read"), [(TlsSign.PLAIN, TLS_IS_WANTED), (TlsSign.ANY, RELEASE_IS_OUTDATED)]
)
def test_a_peer_that_misses_tls_at_a_node_which_has_it_runs_0_2_0(sign: TlsSign, read: str) -> None:
    """With ``--tls-ca``, that release refuses a node without a certificate before it shows its nonce."""
    dialler = Handshake(replace(hello(1), nonce=sign.value.ljust(32)), KEY, is_dialler=True)
    with pytest.raises(HandshakeError) as caught:
        dialler.receive(b"\x05" + TLS_IS_MISSING.encode())
    assert caught.value.reason == read


def test_a_replayed_conversation_proves_nothing() -> None:
    recorded = converse(*pair(hello(1), hello(2)))
    acceptor = Handshake(hello(2, nonce=7), KEY, is_dialler=False)
    assert acceptor.receive(recorded[0]) is not None
    with pytest.raises(HandshakeError, match="secret"):
        acceptor.receive(recorded[2])
    dialler = Handshake(hello(1, nonce=7), KEY, is_dialler=True)
    with pytest.raises(HandshakeError, match="secret"):
        dialler.receive(recorded[1])


def test_a_reflected_proof_proves_nothing() -> None:
    # A stranger opens, gets the acceptor's proof, and plays it back as its own.
    acceptor = Handshake(hello(2), KEY, is_dialler=False)
    stranger = hello(3)
    answer = acceptor.receive(b"\x01" + stranger.encode())
    assert answer is not None
    with pytest.raises(HandshakeError, match="secret"):
        acceptor.receive(b"\x03" + answer[1:17])


def test_a_node_that_reaches_itself_says_so() -> None:
    with pytest.raises(SelfReachedError):
        converse(*pair(hello(1, nonce=1), hello(1, nonce=2)))


def test_two_nodes_with_one_address_are_told_what_to_change() -> None:
    with pytest.raises(HandshakeError, match="--advertise-peer"):
        converse(*pair(hello(1, address="n:1"), hello(2, address="n:1")))


def test_an_oversized_frame_is_refused() -> None:
    with pytest.raises(HandshakeError, match="at most 1024 bytes"):
        Handshake(hello(1), KEY, is_dialler=False).receive(b"\x01" * (HANDSHAKE_BYTES_MAX + 1))


@given(position=st.integers(min_value=0), bit=st.integers(0, 7), frame_number=st.integers(0, 3))
def test_one_flipped_bit_anywhere_opens_no_link_on_the_side_that_read_it(
    position: int, bit: int, frame_number: int
) -> None:
    dialler, acceptor = pair(hello(1), hello(2))
    seen = 0

    def tamper(frame: bytes) -> bytes:
        nonlocal seen
        seen += 1
        if seen != frame_number + 1:
            return frame
        at = position % len(frame)
        return frame[:at] + bytes([frame[at] ^ 1 << bit]) + frame[at + 1 :]

    with pytest.raises(HandshakeError):
        converse(dialler, acceptor, tamper)
    assert not (dialler.is_done and acceptor.is_done)


@pytest.mark.long
@given(frames=st.lists(st.binary(max_size=200), max_size=4), is_dialler=st.booleans())
def test_garbage_opens_no_link_and_raises_nothing_else(frames: list[bytes], is_dialler: bool) -> None:
    handshake = Handshake(hello(1), KEY, is_dialler=is_dialler)
    for frame in frames:
        with pytest.raises(HandshakeError):
            handshake.receive(frame)
    assert not handshake.is_done


@given(raw=st.binary(max_size=120))
def test_decoding_a_hello_is_total(raw: bytes) -> None:
    for candidate in (raw, b"kvgossip\x00\x01" + raw):
        with suppress(HandshakeError):
            assert Introduction.decode(candidate).encode() == candidate


OLD, NEW = b"the old secret of all", b"the new secret of all"
STEPS = [(OLD,), (OLD, NEW), (NEW, OLD), (NEW,)]
"""The files of a cluster that changes its secret, one after the other."""


def holder(number: int, secrets: Sequence[bytes], *, is_dialler: bool, seen: bytes = b"") -> Handshake:
    """A side that holds ``secrets``, and sees the certificate with the hash ``seen``."""
    keys = ClusterSecret.derive("c", *secrets)
    return Handshake(
        hello(number),
        keys.plain_key,
        is_dialler=is_dialler,
        accepted=[other.plain_key for other in keys.others],
        certificate_hash=seen,
    )


def is_reached(dialler: Handshake, acceptor: Handshake) -> bool:
    """True if the handshake opens a link. Else one of the two says that the secrets differ."""
    try:
        converse(dialler, acceptor)
    except HandshakeError as error:
        refused = error.reason
    else:
        refused = ""
    assert ("different secrets" in refused) == bool(refused)
    assert dialler.is_done == acceptor.is_done == (not refused)
    return not refused


files = st.permutations([b"a" * 16, b"b" * 16, b"c" * 16]).flatmap(
    lambda secrets: st.integers(1, 3).map(lambda count: tuple(secrets[:count]))
)


@pytest.mark.long
@given(dialler=files, acceptor=files)
def test_a_dialler_reaches_whoever_uses_a_secret_that_it_holds(
    dialler: tuple[bytes, ...], acceptor: tuple[bytes, ...]
) -> None:
    reached = is_reached(holder(1, dialler, is_dialler=True), holder(2, acceptor, is_dialler=False))
    assert reached == (acceptor[0] in dialler)


@pytest.mark.parametrize(
    ("dialler", "acceptor", "proven"),
    [
        ((OLD,), (OLD,), OLD),
        ((OLD,), (OLD, NEW), OLD),
        ((OLD, NEW), (OLD,), OLD),
        ((OLD, NEW), (NEW, OLD), NEW),
        ((NEW, OLD), (OLD, NEW), OLD),
        ((NEW, OLD), (NEW,), NEW),
        ((NEW,), (NEW, OLD), NEW),
        # Whoever missed one step is still reached from one side.
        ((NEW, OLD), (OLD,), OLD),
        ((OLD,), (NEW, OLD), None),
        ((OLD, NEW), (NEW,), NEW),
        ((NEW,), (OLD, NEW), None),
        # And whoever missed all of them from none.
        ((OLD,), (NEW,), None),
        ((NEW,), (OLD,), None),
    ],
)
def test_the_acceptor_proves_its_first_secret_and_the_dialler_the_same(
    dialler: tuple[bytes, ...], acceptor: tuple[bytes, ...], proven: bytes | None
) -> None:
    sides = holder(1, dialler, is_dialler=True), holder(2, acceptor, is_dialler=False)
    assert is_reached(*sides) == (proven is not None)
    if proven is not None:
        key = ClusterSecret.derive("c", proven).plain_key
        assert [side._key for side in sides] == [key, key]


@pytest.mark.parametrize("step", range(3))
def test_neighbours_agree_in_each_step_of_a_change_whoever_dials(step: int) -> None:
    for first in STEPS[step : step + 2]:
        for second in STEPS[step : step + 2]:
            assert is_reached(holder(1, first, is_dialler=True), holder(2, second, is_dialler=False))


@given(seen=st.tuples(*[st.sampled_from([b"", b"1" * 32, b"2" * 32])] * 2))
def test_nodes_that_see_different_certificates_open_no_link(seen: tuple[bytes, bytes]) -> None:
    dialler, acceptor = (
        holder(1, STEPS[1], is_dialler=True, seen=seen[0]),
        holder(2, STEPS[2], is_dialler=False, seen=seen[1]),
    )
    assert is_reached(dialler, acceptor) == (seen[0] == seen[1])


@pytest.mark.parametrize("seen", [(b"1" * 32, b"2" * 32), (b"1" * 32, b""), (b"", b"2" * 32)])
def test_whoever_uses_tls_is_told_of_both_causes(seen: tuple[bytes, bytes]) -> None:
    """Something between the two shows a certificate of its own, or encrypts on one side only."""
    dialler, acceptor = (
        holder(number, (OLD,), is_dialler=number == 1, seen=hash_) for number, hash_ in enumerate(seen, 1)
    )
    with pytest.raises(HandshakeError) as caught:
        converse(dialler, acceptor)
    with pytest.raises(HandshakeError) as told:
        acceptor.receive(encode_refusal(caught.value))
    for error, hash_ in ((caught, seen[0]), (told, seen[1])):
        assert "different secrets" in error.value.reason
        assert ("something between them decrypts" in error.value.reason) or not hash_


def over_tls(number: int, binding: bytes) -> Handshake:
    """Side 1 dials. Both sides see the same certificate."""
    return Handshake(
        hello(number), KEY, is_dialler=number == 1, certificate_hash=b"c" * 32, channel_binding=binding
    )


@given(bindings=st.tuples(*[st.sampled_from([b"", b"1" * 48, b"2" * 48])] * 2))
def test_nodes_in_different_tls_sessions_open_no_link(bindings: tuple[bytes, bytes]) -> None:
    assert is_reached(over_tls(1, bindings[0]), over_tls(2, bindings[1])) == (bindings[0] == bindings[1])


@pytest.mark.parametrize("kinds", [b"\x01", b"\x02", b"\x01\x02"], ids=["hello", "answer", "both"])
def test_a_relay_that_makes_nodes_look_like_release_0_3_0_gets_no_link(kinds: bytes) -> None:
    changed = []

    def remove_marker(frame: bytes) -> bytes:
        if frame[0] not in kinds:
            return frame
        changed.append(BINDS_CHANNEL in frame)
        return frame.replace(BINDS_CHANNEL, bytes(len(BINDS_CHANNEL)))

    with pytest.raises(HandshakeError, match="something between them decrypts"):
        converse(over_tls(1, b"1" * 48), over_tls(2, b"2" * 48), remove_marker)
    assert changed == [True] * len(kinds)


def test_without_tls_the_proofs_are_those_of_0_3_0() -> None:
    """Golden bytes: a change would keep nodes of the releases apart."""
    frames = converse(*pair(hello(1), hello(2)))
    assert [frames[1][1:17].hex(), frames[2][1:].hex()] == GOLDEN_PROOFS


@pytest.mark.parametrize(
    ("sent", "read"),
    [
        (
            "it speaks wire version 2 and this node 1: upgrade the older one",
            "it speaks wire version 1 and this node 2: upgrade the older one",
        ),
        (
            "it belongs to cluster 'a' and this node to 'b': compare --cluster",
            "it belongs to cluster 'b' and this node to 'a': compare --cluster",
        ),
        ("two nodes advertise n:1: give each …", "two nodes advertise n:1: give each …"),
        ("its hello is truncated", "it says: its hello is truncated"),
        ("", "it gave no reason"),
    ],
)
def test_a_refusal_is_read_in_the_words_of_the_reader(sent: str, read: str) -> None:
    with pytest.raises(HandshakeError) as caught:
        Handshake(hello(1), KEY, is_dialler=True).receive(b"\x05" + sent.encode())
    assert caught.value.reason == read


def test_a_refusal_of_a_hostile_peer_is_cut_and_cleaned() -> None:
    with pytest.raises(HandshakeError) as caught:
        Handshake(hello(1), KEY, is_dialler=True).receive(b"\x05" + b"no\n\x1b[31m" * 100)
    assert "\n" not in caught.value.reason
    assert "\x1b" not in caught.value.reason
    assert len(caught.value.reason) <= 200
