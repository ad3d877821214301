"""The opening handshake of a connection between two peers, as a state machine over bytes.

    dialler                                  acceptor
    HELLO  version, cluster, address, nonce ->
                                         <-  ANSWER  the same of the acceptor, and its proof
    PROOF                                ->
                                         <-  WELCOME

A *proof* is a MAC under the cluster's handshake key over the role of its maker and both hellos as they were
on the wire. So it cannot be replayed (both nonces are fresh), reflected (the role is in it), or used to join
two clusters (the names are in it). Either side may answer with REFUSE and a reason for people, and does so
before it reveals a proof to another cluster or wire version: the first eleven bytes of a HELLO and the REFUSE
frame are the same in all versions. DUPLICATE, in place of PROOF or WELCOME, says that another link between
the two has opened meanwhile. The handshake shows that a peer holds the secret, and which address it
advertises. Which replica lives there is said, and checked, in the layers above.

**Releases before 0.3.0** have no TLS sign in their nonce (``tls_sign.py``). They are refused at their first
frame, like a node of another cluster.

**Several secrets.** An acceptor proves the first of its secrets. A dialler accepts a proof of any secret that
it holds, and proves the same one. So while a cluster changes its secret, either of two nodes reaches the
other if each holds the first secret of the other.

**TLS.** Both proofs then also cover the hash of the acceptor's certificate and the channel binding of the TLS
session, as each side sees them. A relay that decrypts has one session with each node, so no proof that passes
through it is valid, even if it has the acceptor's certificate and key. Without TLS both values are empty, and
the nonces tell whether TLS was broken on the way (``tls_sign.py``).

Release 0.3.0 covers the certificate alone. A later node puts ``BINDS_CHANNEL`` into its nonce, and the proofs
cover the channel binding if both nonces have it. The nonces are under the proofs themselves, so a relay that
removes the marker gets no link either.

Each start of a process draws an *instance number*. A node that reaches itself by a name that it did not know
as its own finds its own instance number in the ANSWER.
"""

from collections.abc import Sequence
from dataclasses import dataclass, replace
from enum import Enum
from struct import Struct

from kvgossip.config import WIRE_VERSION
from kvgossip.errors import RemoteError
from kvgossip.model.cluster_secret import mac, mac_is_valid
from kvgossip.model.ids import Address
from kvgossip.model.member import ADDRESS_CHARS_MAX
from kvgossip.runtime.transport.rejection_messages import (
    PEER_REQUIRES_TLS,
    RELEASE_IS_OUTDATED,
    SECRETS_DIFFER,
    SECRETS_DIFFER_OR_INTERCEPTED,
    TLS_DOWNGRADED,
    address_conflict_reason,
    clusters_differ,
    is_address_conflict,
    mirror_reason,
    versions_differ,
)
from kvgossip.runtime.transport.tls_negotiation import TlsMode

NONCE_BYTES = 32
INSTANCE_BYTES = 16
HANDSHAKE_BYTES_MAX = 1_024
"""No frame of a handshake is larger: two names of at most 262 characters, two numbers, a proof."""
REASON_CHARS_MAX = 200
DIALER_NONCE_SUFFIX = b"plain\x00\x01\x02"
"""The end of a dialler's nonce. Without it, release 0.3.0 takes the dialler for a node of 0.1.0."""
CHANNEL_BINDING_MARKER = b"cb\x00\x01"
"""Follows the TLS sign in a nonce that is sent over TLS. At least 12 random bytes remain.

One in 2**32 nonces of an older release has it by chance. That handshake fails, and the next one succeeds."""
_CHANNEL_BINDING_OFFSET = 8

_MAGIC = b"kvgossip"
_VERSION = Struct(">H")
_LENGTHS = Struct(">HH")
_MAC_BYTES = 16


class HandshakeError(RemoteError):
    """The peer and this node do not belong together; no link exists. ``reason`` is for people."""

    def __init__(self, reason: str, *, peer: Address | None = None, is_from_peer: bool = False) -> None:
        super().__init__(reason)
        self.reason = reason
        self.peer = peer
        """The address that the peer claimed, if it came that far. Unproven."""
        self.is_from_peer = is_from_peer


class SelfConnectionError(HandshakeError):
    """The address leads to this very process."""


class AddressConflictError(HandshakeError):
    """Two nodes advertise one address. Of the acceptor: to a peer that has proven the secret."""


class DuplicateLinkError(HandshakeError):
    """The two nodes have a link already: use that one. No failure."""


class _FrameType(Enum):
    HELLO = b"\x01"
    ANSWER = b"\x02"
    PROOF = b"\x03"
    WELCOME = b"\x04"
    REFUSE = b"\x05"
    DUPLICATE = b"\x06"


@dataclass(frozen=True, slots=True)
class PeerHello:
    """How a node introduces itself. The nonce is drawn for each connection."""

    cluster: str
    address: Address
    instance: bytes
    nonce: bytes

    def encode(self) -> bytes:
        cluster, address = self.cluster.encode(), self.address.encode()
        lengths = _LENGTHS.pack(len(cluster), len(address))
        version = _VERSION.pack(WIRE_VERSION)
        return b"".join((_MAGIC, version, self.nonce, self.instance, lengths, cluster, address))

    @staticmethod
    def decode(raw: bytes) -> "PeerHello":
        """Total: raises ``HandshakeError`` for anything that is not a hello of this wire version."""
        if not raw.startswith(_MAGIC) or len(raw) < len(_MAGIC) + _VERSION.size:
            raise HandshakeError("it did not send a kvgossip hello")
        (version,) = _VERSION.unpack_from(raw, len(_MAGIC))
        if version != WIRE_VERSION:
            raise HandshakeError(versions_differ(remote=version, local=WIRE_VERSION))
        nonce_offset = len(_MAGIC) + _VERSION.size
        instance_offset = nonce_offset + NONCE_BYTES
        lengths_offset = instance_offset + INSTANCE_BYTES
        cluster_offset = lengths_offset + _LENGTHS.size
        if len(raw) < cluster_offset:
            raise HandshakeError("its hello is truncated")
        cluster_length, address_length = _LENGTHS.unpack_from(raw, lengths_offset)
        address_offset = cluster_offset + cluster_length
        if len(raw) != address_offset + address_length:
            raise HandshakeError("its hello has inconsistent lengths")
        try:
            cluster, address = raw[cluster_offset:address_offset].decode(), raw[address_offset:].decode()
        except UnicodeDecodeError:
            raise HandshakeError("its hello is not text") from None
        if (
            not 0 < len(address) <= ADDRESS_CHARS_MAX
            or not address.isprintable()
            or not cluster.isprintable()
        ):
            raise HandshakeError("its cluster name or address is empty, too long or not printable")
        nonce, instance = raw[nonce_offset:instance_offset], raw[instance_offset:lengths_offset]
        return PeerHello(cluster=cluster, address=Address(address), instance=instance, nonce=nonce)


class Handshake:
    """One side of one handshake. Feed it frames; send what it returns; ``is_done`` means a link is open.

    A ``HandshakeError`` ends it. Then send ``encode_refusal``, unless the refusal came from the peer.
    """

    def __init__(
        self,
        local: PeerHello,
        key: bytes,
        *,
        is_dialer: bool,
        accepted_keys: Sequence[bytes] = (),
        certificate_hash: bytes = b"",
        channel_binding: bytes = b"",
    ) -> None:
        """``key`` is the one that this side proves.

        ``accepted``: keys of other secrets, which a dialler accepts. ``certificate_hash``: that of the
        accepting side, as this side sees it. ``channel_binding``: that of this side's TLS session. Both are
        empty without TLS.
        """
        local = _with_feature_markers(local, is_dialer=is_dialer, is_encrypted=bool(certificate_hash))
        self.is_done = False
        self.peer: PeerHello | None = None
        """Proven once ``is_done``; a claim before."""
        self._local = local
        self._local_raw = local.encode()
        self._peer_raw = b""
        self._key = key
        self._accepted_keys = accepted_keys
        self._certificate_hash = certificate_hash
        self._channel_binding = channel_binding
        self._is_dialer = is_dialer
        self._expected = _FrameType.ANSWER if is_dialer else _FrameType.HELLO

    @property
    def address(self) -> Address:
        """The address that this node gives to the peer."""
        return self._local.address

    def start(self) -> bytes | None:
        """The first frame; None for the acceptor, who waits."""
        return _FrameType.HELLO.value + self._local_raw if self._is_dialer else None

    def receive(self, frame: bytes) -> bytes | None:
        """Take the peer's next frame and return the answer to it, if there is one.

        Raises ``HandshakeError`` (the peer's fault, or two nodes that do not belong together).
        """
        if len(frame) > HANDSHAKE_BYTES_MAX:
            raise self._error(f"a handshake frame has at most {HANDSHAKE_BYTES_MAX} bytes, not {len(frame)}")
        kind, body = frame[:1], frame[1:]
        if kind == _FrameType.REFUSE.value:
            error = self._error(self._refine_reason(_decode_reason(body)), is_from_peer=True)
            if is_address_conflict(error.reason):
                raise AddressConflictError(error.reason, peer=error.peer, is_from_peer=True)
            raise error
        if kind == _FrameType.DUPLICATE.value and self._expected in (_FrameType.PROOF, _FrameType.WELCOME):
            peer = self.peer.address if self.peer is not None else None
            raise DuplicateLinkError("a link is open already", peer=peer, is_from_peer=True)
        if kind != self._expected.value or self.is_done:
            raise self._error(f"received frame {kind.hex() or 'empty'}, but expected {self._expected.name}")
        match self._expected:
            case _FrameType.HELLO:
                return self._receive_hello(body)
            case _FrameType.ANSWER:
                return self._receive_answer(body)
            case _FrameType.PROOF:
                self._check_proof(body)
                self._check_address()
                self.is_done = True
                return _FrameType.WELCOME.value
            case _:
                self.is_done = True
                return None

    def _receive_hello(self, body: bytes) -> bytes:
        self._accept_hello(body)
        self._expected = _FrameType.PROOF
        return _FrameType.ANSWER.value + self._proof(is_dialer=False) + self._local_raw

    def _receive_answer(self, body: bytes) -> bytes:
        self._accept_hello(body[_MAC_BYTES:])
        proof = body[:_MAC_BYTES]
        transcript = self._transcript(is_dialer=False)
        self._key = next(
            (key for key in self._accepted_keys if mac_is_valid(key, transcript, proof)), self._key
        )
        self._check_proof(proof)
        assert self.peer is not None
        if self.peer.instance == self._local.instance:
            raise SelfConnectionError("the address is this node's own", peer=self.peer.address)
        self._expected = _FrameType.WELCOME
        return _FrameType.PROOF.value + self._proof(is_dialer=True)

    def _accept_hello(self, raw: bytes) -> None:
        """Keep the peer's hello. Raises ``HandshakeError`` if the two nodes do not belong together."""
        self.peer = PeerHello.decode(raw)
        self._peer_raw = raw
        if self.peer.cluster != self._local.cluster:
            remote, local = _printable(self.peer.cluster), self._local.cluster
            raise self._error(clusters_differ(remote=repr(remote), local=repr(local)))
        tls_mode = TlsMode.from_nonce(self.peer.nonce)
        if tls_mode is None:
            raise self._error(RELEASE_IS_OUTDATED)
        if tls_mode is TlsMode.from_nonce(self._local.nonce) is TlsMode.ANY and not self._certificate_hash:
            raise self._error(TLS_DOWNGRADED)

    def _check_address(self) -> None:
        """Only after the proofs, so that what an acceptor learns from it comes from a member."""
        assert self.peer is not None
        if self.peer.address == self._local.address and self.peer.instance != self._local.instance:
            raise AddressConflictError(address_conflict_reason(self._local.address), peer=self.peer.address)

    def _proof(self, *, is_dialer: bool) -> bytes:
        return mac(self._key, self._transcript(is_dialer=is_dialer))

    def _check_proof(self, proof: bytes) -> None:
        if not mac_is_valid(self._key, self._transcript(is_dialer=not self._is_dialer), proof):
            raise self._error(self._invalid_proof_reason)

    @property
    def _invalid_proof_reason(self) -> str:
        """Why a proof is not valid."""
        return SECRETS_DIFFER_OR_INTERCEPTED if self._certificate_hash else SECRETS_DIFFER

    def _refine_reason(self, reason: str) -> str:
        """The reason of the peer's refusal, with what this side knows of the connection."""
        if reason == SECRETS_DIFFER:
            return self._invalid_proof_reason
        if reason == PEER_REQUIRES_TLS and TlsMode.from_nonce(self._local.nonce) is not TlsMode.PLAIN:
            return RELEASE_IS_OUTDATED  # a later release would have read in the sign that this node uses TLS
        return reason

    def _transcript(self, *, is_dialer: bool) -> bytes:
        """The bytes under the proof of the dialler, or else of the acceptor."""
        local, peer = self._local_raw, self._peer_raw
        dialer, acceptor = (local, peer) if self._is_dialer else (peer, local)
        role = b"dialler" if is_dialer else b"acceptor"
        assert self.peer is not None
        binding = (
            self._channel_binding
            if self.peer.nonce.startswith(CHANNEL_BINDING_MARKER, _CHANNEL_BINDING_OFFSET)
            else b""
        )
        return b"%b:%d:%b%b%b%b" % (role, len(dialer), dialer, acceptor, self._certificate_hash, binding)

    def _error(self, reason: str, *, is_from_peer: bool = False) -> HandshakeError:
        peer = self.peer.address if self.peer is not None else None
        return HandshakeError(reason, peer=peer, is_from_peer=is_from_peer)


def encode_hello(local: PeerHello, *, is_encrypted: bool) -> bytes:
    """The frame with which a dialler's ``Handshake`` starts, for use before the connection exists."""
    return (
        _FrameType.HELLO.value
        + _with_feature_markers(local, is_dialer=True, is_encrypted=is_encrypted).encode()
    )


def decode_hello(frame: bytes) -> PeerHello:
    """The introduction in a frame of ``encode_hello``. A ``Handshake`` with it starts with the same frame."""
    return PeerHello.decode(frame.removeprefix(_FrameType.HELLO.value))


def encode_rejection(error: HandshakeError) -> bytes:
    """The frame that gives the peer the reason."""
    if isinstance(error, DuplicateLinkError):
        return _FrameType.DUPLICATE.value
    return _FrameType.REFUSE.value + error.reason[:REASON_CHARS_MAX].encode()


def _with_feature_markers(local: PeerHello, *, is_dialer: bool, is_encrypted: bool) -> PeerHello:
    """``mine`` with the markers in its nonce that say what this release supports."""
    nonce = local.nonce
    if is_dialer:
        nonce = nonce[: -len(DIALER_NONCE_SUFFIX)] + DIALER_NONCE_SUFFIX
    if is_encrypted:
        nonce = (
            nonce[:_CHANNEL_BINDING_OFFSET]
            + CHANNEL_BINDING_MARKER
            + nonce[_CHANNEL_BINDING_OFFSET + len(CHANNEL_BINDING_MARKER) :]
        )
    return replace(local, nonce=nonce)


def _decode_reason(body: bytes) -> str:
    return mirror_reason(_printable(body.decode(errors="replace")))[:REASON_CHARS_MAX]


def _printable(text: str) -> str:
    return "".join(char for char in text[:REASON_CHARS_MAX] if char.isprintable())
