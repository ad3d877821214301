"""Invitations: single-use, time-limited tokens with which a new node fetches the cluster secret.

An operator copies the invitation from the inviting node to the new host::

    cf3841cc93bbdcba7d96bf2a58df87b1543f1a95@n1:7701,10.0.0.1:7701,9f3a61c2.invalid:7701
    |- ID -||- key ------------------------| |- addresses -------| |- fingerprint -----|

The *fingerprint* is a part of the cluster ID, which is public and outlasts a change of the secret. It lets a
member notice an invitation to another cluster by itself, and authenticates nothing. It is optional, and has
the form of an address that never resolves, so that 0.17.0 reads the text and recognizes it as a secret.

The text contains nothing derived from the secret. Both sides authenticate their messages with a MAC under the
key, which is never sent. The connection uses TLS, but the client cannot validate the certificate. Each side
therefore includes the certificate's hash in its messages, which exposes a man in the middle to both. The
client also includes the TLS channel binding, so the server detects even a man in the middle who has the
server's certificate and private key.

The protocol has two requests on one connection:

* **Identify.** The response authenticates the inviting node and names its cluster.
* **Redeem.** The client sends a random *applicant ID*, which it has saved beforehand. The response contains
  the secret. If the response is lost, only the same applicant can retry.

The applicant ID is sent only after the server is authenticated, because together with a used invitation it
would let an attacker impersonate the new node.
"""

import json
import re
from dataclasses import dataclass, field, replace
from enum import Enum
from secrets import token_bytes, token_hex
from time import gmtime, strftime

from kvgossip.errors import LocalError

ID_BYTES = 4
KEY_BYTES = 16
APPLICANT_ID_BYTES = 16
FINGERPRINT_BYTES = 4
ADDRESSES_MAX = 8
RETENTION_S = 86_400
"""How long an invitation is kept after its use and expiry, so that its state can be reported."""
CLOCK_STEP_S_MAX = 600
"""An invitation lapses if the clock is set back further, because it would otherwise outlast its lifetime."""
CHANGE_THE_SECRET = "change the secret (docs/operations/security.md#changing-the-secret)"

_TEXT = re.compile(rf"(?<!\w)([0-9a-f]{{{2 * ID_BYTES}}})([0-9a-f]{{{2 * KEY_BYTES}}})@(\S+)", re.IGNORECASE)
_ID = re.compile(rf"[0-9a-f]{{{2 * ID_BYTES}}}")
_FINGERPRINT_SUFFIX = ".invalid:7701"
_FINGERPRINT = re.compile(
    rf",([0-9a-f]{{{2 * FINGERPRINT_BYTES}}}){re.escape(_FINGERPRINT_SUFFIX)}", re.IGNORECASE
)
_APPLICANT = re.compile(rf"[0-9a-f]{{{2 * APPLICANT_ID_BYTES}}}")


class InvitationError(LocalError):
    """An invitation cannot be used. The message never contains its key."""


class InvitationState(Enum):
    OPEN = "open"
    USED = "used"
    EXPIRED = "expired"
    REVOKED = "revoked"


@dataclass(frozen=True, slots=True)
class Invitation:
    """An invitation as the new node receives it. ``addresses`` lead to the inviting node."""

    id: str
    key: bytes = field(repr=False)
    addresses: tuple[str, ...]
    fingerprint: str | None = None

    @staticmethod
    def parse(text: str) -> Invitation:
        """Parse an invitation, or a command line that contains one. Raises ``InvitationError``."""
        match = _TEXT.search(text)
        if match is None:
            raise InvitationError(
                "this is not an invitation: copy the whole line that `kvgossip invite` printed"
            )
        listed, fingerprint = _FINGERPRINT.sub("", match[3]), _FINGERPRINT.search(match[3])
        addresses = tuple(filter(None, listed.strip("'\"").split(",")))[:ADDRESSES_MAX]
        if not addresses:
            raise InvitationError("the invitation has no node address: add HOST:7701 after its @")
        return Invitation(
            match[1].lower(),
            bytes.fromhex(match[2]),
            addresses,
            fingerprint[1].lower() if fingerprint else None,
        )

    @property
    def text(self) -> str:
        """The full invitation, including its key. Show it only to the operator who created it."""
        ending = f",{self.fingerprint}{_FINGERPRINT_SUFFIX}" if self.fingerprint else ""
        return f"{self.id}{self.key.hex()}@{','.join(self.addresses)}{ending}"


@dataclass(frozen=True, slots=True)
class Redemption:
    """The node that redeemed an invitation. After a crash, only the applicant ID may be known."""

    applicant_id: str
    at_s: float = 0.0
    node: str = ""
    host: str = ""


@dataclass(frozen=True, slots=True)
class IssuedInvitation:
    """An invitation as the inviting node stores it. Times are Unix seconds."""

    id: str
    key: bytes = field(repr=False)
    created_s: float
    expires_s: float
    is_revoked: bool = False
    redemption: Redemption | None = None

    @staticmethod
    def generate(now_s: float, ttl_s: float) -> IssuedInvitation:
        return IssuedInvitation(token_hex(ID_BYTES), token_bytes(KEY_BYTES), now_s, now_s + ttl_s)

    def encode(self) -> bytes:
        """Return the file content. The file's name records whether it was redeemed or revoked."""
        fields: dict[str, object] = {"key": self.key.hex(), "made": self.created_s, "ends": self.expires_s}
        if self.redemption is not None:
            fields |= {"used": self.redemption.at_s, "by": self.redemption.node, "from": self.redemption.host}
        return json.dumps(fields).encode()

    @staticmethod
    def decode(id_: str, raw: bytes, *, is_revoked: bool = False, applicant_id: str = "") -> IssuedInvitation:
        """Decode an invitation file. Raises ``InvitationError`` if it is corrupt."""
        try:
            fields = json.loads(raw)
            key, created_s, expires_s = (
                bytes.fromhex(fields["key"]),
                float(fields["made"]),
                float(fields["ends"]),
            )
            redemption = Redemption(
                applicant_id,
                float(fields.get("used", 0)),
                str(fields.get("by", "")),
                str(fields.get("from", "")),
            )
        except ValueError, KeyError, TypeError, AttributeError, RecursionError:
            raise InvitationError(f"invitation {id_} is corrupt") from None
        if len(key) != KEY_BYTES:
            raise InvitationError(f"invitation {id_} is corrupt")
        return IssuedInvitation(
            id_, key, created_s, expires_s, is_revoked, redemption if applicant_id else None
        )

    def state(self, now_s: float) -> InvitationState:
        if self.redemption is not None:
            return InvitationState.USED
        if self.is_revoked:
            return InvitationState.REVOKED
        is_open = self.created_s - CLOCK_STEP_S_MAX <= now_s < self.expires_s
        return InvitationState.OPEN if is_open else InvitationState.EXPIRED

    def with_redemption(self, redemption: Redemption) -> IssuedInvitation:
        return replace(self, redemption=redemption)

    def is_redeemable_by(self, applicant_id: str, now_s: float) -> bool:
        """Return True if the invitation is open, or the applicant that redeemed it is retrying."""
        if self.redemption is not None:
            return self.redemption.applicant_id == applicant_id
        return self.state(now_s) is InvitationState.OPEN

    def is_past_retention(self, now_s: float) -> bool:
        return (
            now_s
            >= max(self.expires_s, self.redemption.at_s if self.redemption is not None else 0.0) + RETENTION_S
        )

    def describe_state(self, now_s: float) -> str:
        """Describe the state for an error message, phrased to follow "the invitation"."""
        state = self.state(now_s)
        if self.redemption is not None:
            when = f" at {format_utc(self.redemption.at_s)}" if self.redemption.at_s else ""
            by = f" by {self.redemption.node}" if self.redemption.node else ""
            host = f" from {self.redemption.host}" if self.redemption.host else ""
            return f"was used{when}{by}{host}: if that was not you, {CHANGE_THE_SECRET}"
        if state is InvitationState.EXPIRED and now_s < self.created_s:
            return f"was created at {format_utc(self.created_s)}, and the clock has been set back since"
        if state is InvitationState.EXPIRED:
            return f"expired at {format_utc(self.expires_s)}"
        return "was revoked" if state is InvitationState.REVOKED else "is open"


def is_invitation_id(text: str) -> bool:
    """Return True if ``text`` is a well-formed invitation ID, and thus safe as a file name."""
    return _ID.fullmatch(text) is not None


def is_applicant_id(text: object) -> bool:
    """Return True if ``text`` is a well-formed applicant ID, and thus safe in a file name."""
    return isinstance(text, str) and _APPLICANT.fullmatch(text) is not None


def request_mac_input(id_: str, body: bytes) -> bytes:
    return b"question:" + id_.encode() + b":" + body


def response_mac_input(request_mac: bytes, body: bytes) -> bytes:
    """Return the bytes that the server authenticates, which bind the response to its request."""
    return b"answer:" + request_mac + body


def fingerprint_of(cluster_id: bytes) -> str:
    return cluster_id[-FINGERPRINT_BYTES:].hex()  # the ID begins with a time, and ends with random bits


def format_utc(at_s: float) -> str:
    """Format a Unix time in UTC, because the two hosts may be in different time zones."""
    return strftime("%Y-%m-%d %H:%M UTC", gmtime(at_s))
