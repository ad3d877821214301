"""An invitation lets one more machine have the secret of a cluster, once and for a limited time.

A person takes its text from the node that invites to the other machine::

    cf3841cc93bbdcba7d96bf2a58df87b1543f1a95@n1:7701,10.0.0.1:7701
    `- id --``- key -----------------------´ `- where the node is ´

Nothing of the secret is in it. Both sides know the *key*, and so each can prove to the other that it has the
invitation without showing it. They talk under TLS, though neither can know whether the certificate there is
the right one. So each says which certificate it sees or shows, under its proof. What sits between them and
decrypts must show another one, and both notice. The newcomer also proves the channel binding of its TLS
session, by which the node notices a relay that has a copy of its certificate and key.

**The exchange** is two questions on one connection, each with an answer:

1. Who are you? The answer proves that this is the node that invites, and names its cluster.
2. Take me in. The newcomer now also says its *applicant number*, which it has drawn and written down before.
   The answer has the secret. Only the same applicant can ask again, if the answer was lost.

The applicant number comes second so that nobody but the right node ever sees it: with the number, and with
the text of a used invitation, one could pass for the newcomer.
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
ADDRESSES_MAX = 8
RETENTION_S = 86_400
"""How long an invitation is remembered after its use and its end, to say what became of it."""
CHANGE_THE_SECRET = "change the secret (docs/SECURITY.md#changing-the-secret)"

_TEXT = re.compile(rf"(?<!\w)([0-9a-f]{{{2 * ID_BYTES}}})([0-9a-f]{{{2 * KEY_BYTES}}})@(\S+)", re.IGNORECASE)
_ID = re.compile(rf"[0-9a-f]{{{2 * ID_BYTES}}}")
_APPLICANT = re.compile(rf"[0-9a-f]{{{2 * APPLICANT_ID_BYTES}}}")


class InvitationError(LocalError):
    """An invitation cannot be used. The message never has its key."""


class InvitationState(Enum):
    """What became of an invitation."""

    OPEN = "open"
    USED = "used"
    EXPIRED = "expired"
    REVOKED = "revoked"


@dataclass(frozen=True, slots=True)
class Invitation:
    """What the other machine is told. ``addresses``: where the node that invites may be reached."""

    id: str
    key: bytes = field(repr=False)
    addresses: tuple[str, ...]

    @staticmethod
    def parse(text: str) -> "Invitation":
        """Also from the whole line that ``kvgossip invite`` prints. Raises ``InvitationError``."""
        match = _TEXT.search(text)
        if match is None:
            raise InvitationError(
                "this is not an invitation: copy the whole line that `kvgossip invite` printed"
            )
        addresses = tuple(filter(None, match[3].strip("'\"").split(",")))[:ADDRESSES_MAX]
        if not addresses:
            raise InvitationError("the invitation has no node address: add HOST:7701 after its @")
        return Invitation(match[1].lower(), bytes.fromhex(match[2]), addresses)

    @property
    def text(self) -> str:
        """With the key: for the person who invites, and for nobody else."""
        return f"{self.id}{self.key.hex()}@{','.join(self.addresses)}"


@dataclass(frozen=True, slots=True)
class Redemption:
    """Who has used an invitation. After a crash at the wrong moment only the applicant number is known."""

    applicant_id: str
    at_s: float = 0.0
    node: str = ""
    host: str = ""


@dataclass(frozen=True, slots=True)
class IssuedInvitation:
    """An invitation as the node that invites keeps it. Times are seconds since 1970."""

    id: str
    key: bytes = field(repr=False)
    created_s: float
    expires_s: float
    is_revoked: bool = False
    redemption: Redemption | None = None

    @staticmethod
    def generate(now_s: float, ttl_s: float) -> "IssuedInvitation":
        """A new invitation."""
        return IssuedInvitation(token_hex(ID_BYTES), token_bytes(KEY_BYTES), now_s, now_s + ttl_s)

    def encode(self) -> bytes:
        """The content of its file. Whether it was used or taken back is in the name of the file."""
        fields: dict[str, object] = {"key": self.key.hex(), "made": self.created_s, "ends": self.expires_s}
        if self.redemption is not None:
            fields |= {"used": self.redemption.at_s, "by": self.redemption.node, "from": self.redemption.host}
        return json.dumps(fields).encode()

    @staticmethod
    def decode(
        id_: str, raw: bytes, *, is_revoked: bool = False, applicant_id: str = ""
    ) -> "IssuedInvitation":
        """Raises ``InvitationError`` if ``raw`` is garbled."""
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
        except (ValueError, KeyError, TypeError, AttributeError, RecursionError):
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
        return InvitationState.EXPIRED if now_s >= self.expires_s else InvitationState.OPEN

    def with_redemption(self, redemption: Redemption) -> "IssuedInvitation":
        return replace(self, redemption=redemption)

    def is_redeemable_by(self, applicant_id: str, now_s: float) -> bool:
        """True if ``applicant`` may have the secret: it is the first, or it has not got its answer."""
        if self.redemption is not None:
            return self.redemption.applicant_id == applicant_id
        return self.state(now_s) is InvitationState.OPEN

    def is_past_retention(self, now_s: float) -> bool:
        """True if nobody needs to hear any more what became of it."""
        return (
            now_s
            >= max(self.expires_s, self.redemption.at_s if self.redemption is not None else 0.0) + RETENTION_S
        )

    def describe_state(self, now_s: float) -> str:
        """What became of it, in words for a refusal."""
        state = self.state(now_s)
        if self.redemption is not None:
            when = f" at {format_utc(self.redemption.at_s)}" if self.redemption.at_s else ""
            by = f" by {self.redemption.node}" if self.redemption.node else ""
            host = f" from {self.redemption.host}" if self.redemption.host else ""
            return f"was used{when}{by}{host}: if that was not you, {CHANGE_THE_SECRET}"
        if state is InvitationState.EXPIRED:
            return f"expired at {format_utc(self.expires_s)}"
        return "was revoked" if state is InvitationState.REVOKED else "is open"


def is_invitation_id(text: str) -> bool:
    """True for what can be the id of an invitation, and so the name of its file."""
    return _ID.fullmatch(text) is not None


def is_applicant_id(text: object) -> bool:
    """True for what can be an applicant number, and so a part of the name of a file."""
    return isinstance(text, str) and _APPLICANT.fullmatch(text) is not None


def request_mac_input(id_: str, body: bytes) -> bytes:
    """What a newcomer proves: that it has the invitation, and that ``body`` is its question."""
    return b"question:" + id_.encode() + b":" + body


def response_mac_input(request_mac: bytes, body: bytes) -> bytes:
    """What a node proves: that it has made the invitation, and that ``body`` answers this very question.

    ``question`` is the proof that came with that.
    """
    return b"answer:" + request_mac + body


def format_utc(at_s: float) -> str:
    """A time that means the same on both machines."""
    return strftime("%Y-%m-%d %H:%M UTC", gmtime(at_s))
