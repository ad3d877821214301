"""Causal contexts are untrusted input, and are accepted only if this cluster issued them for the key."""

from base64 import urlsafe_b64decode, urlsafe_b64encode

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvgossip.errors import ContextError
from kvgossip.model.causality.dot import Dot
from kvgossip.model.causality.version_vector import VersionVector
from kvgossip.model.cluster_identity import ClusterSecret, mac
from kvgossip.model.ids import ID_MAX, Key, Kind, ReplicaId, make_key
from kvgossip.model.tokens.causal_context import CONTEXT_CHARS_MAX, decode_context, encode_context
from tests.model.strategies import LAWS, version_vectors

SECRET = ClusterSecret.derive("test", b"sixteen bytes or more")
KEY = make_key(Kind.MV, b"k")
VECTOR = VersionVector.up_to([Dot(ReplicaId(1), 5), Dot(ReplicaId(ID_MAX), ID_MAX)])
CONTEXT = encode_context(SECRET, KEY, VECTOR)


def with_mac(body: bytes) -> str:
    """Sign an arbitrary body with the cluster secret."""
    mac_input = b"%d:%b%b" % (len(KEY), KEY, body)
    return urlsafe_b64encode(body + mac(SECRET.context_key, mac_input)).decode()


@LAWS
@given(version_vectors)
def test_context_round_trips(version_vector: VersionVector) -> None:
    assert decode_context(SECRET, KEY, encode_context(SECRET, KEY, version_vector)) == version_vector
    assert decode_context(SECRET, KEY, CONTEXT) == VECTOR


@pytest.mark.parametrize(
    ("secret", "key"),
    [
        (SECRET, make_key(Kind.MV, b"other")),
        (SECRET, make_key(Kind.KV, b"k")),
        (ClusterSecret.derive("test", b"another secret here"), KEY),
        (ClusterSecret.derive("other", b"sixteen bytes or more"), KEY),
    ],
    ids=["another key", "another kind", "another secret", "another cluster"],
)
def test_foreign_context_is_rejected(secret: ClusterSecret, key: Key) -> None:
    with pytest.raises(ContextError, match="another key"):
        decode_context(secret, key, CONTEXT)


def test_a_context_is_valid_as_long_as_its_secret_is_accepted() -> None:
    old, new = b"the old secret of all", b"the new secret of all"
    issued = encode_context(ClusterSecret.derive("test", old), KEY, VECTOR)
    for accepting in ((old,), (old, new), (new, old)):
        assert decode_context(ClusterSecret.derive("test", *accepting), KEY, issued) == VECTOR
    with pytest.raises(ContextError, match=r"read .* again"):
        decode_context(ClusterSecret.derive("test", new), KEY, issued)


@pytest.mark.parametrize("text", ["", "A", "%%%%", "not base64!", "é", CONTEXT[:-1], CONTEXT + "A", " "])
def test_invalid_base64_is_rejected(text: str) -> None:
    with pytest.raises(ContextError):
        decode_context(SECRET, KEY, text)


def test_every_flipped_bit_is_a_forgery() -> None:
    raw = urlsafe_b64decode(CONTEXT)
    for bit in range(8 * len(raw)):
        forged = bytearray(raw)
        forged[bit // 8] ^= 1 << bit % 8
        with pytest.raises(ContextError):
            decode_context(SECRET, KEY, urlsafe_b64encode(forged).decode())


def test_every_truncation_is_rejected() -> None:
    for length in range(0, len(CONTEXT) - 4, 4):
        with pytest.raises(ContextError):
            decode_context(SECRET, KEY, CONTEXT[:length])


@pytest.mark.slow
@LAWS
@given(st.text(max_size=80) | st.binary(max_size=80).map(lambda raw: urlsafe_b64encode(raw).decode()))
def test_arbitrary_text_is_rejected(text: str) -> None:
    with pytest.raises(ContextError):
        decode_context(SECRET, KEY, text)


@pytest.mark.parametrize(
    "body", [b"", b"\x02", b"\x02" + b"\0" * 5, b"\x01" + b"\0" * 15, b"\x00" + b"\0" * 16]
)
def test_context_of_another_format_is_rejected_though_its_mac_is_right(body: bytes) -> None:
    with pytest.raises(ContextError, match="unknown format version"):
        decode_context(SECRET, KEY, with_mac(body))


def test_oversize_context_is_rejected_before_it_is_decoded() -> None:
    with pytest.raises(ContextError, match=f"the limit is {CONTEXT_CHARS_MAX}"):
        decode_context(SECRET, KEY, "A" * (CONTEXT_CHARS_MAX + 1))


@pytest.mark.slow
def test_a_vector_of_3000_replicas_fits_a_context() -> None:
    vector = VersionVector.up_to(Dot(ReplicaId(r), r) for r in range(1, 3_001))
    assert decode_context(SECRET, KEY, encode_context(SECRET, KEY, vector)) == vector
