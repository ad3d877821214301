"""What a machine asks the node that has invited it. ``security/invitation.py`` has the exchange.

It blocks, because it comes before the start of a node: without the secret there is nothing to start.
"""

import json
import ssl
from base64 import b64decode
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from http.client import HTTPException, HTTPSConnection

from kvgossip.errors import LocalError, by_reason, why_not_reached
from kvgossip.model.cluster_secret import mac, mac_is_valid
from kvgossip.runtime.addresses.endpoint import Endpoint
from kvgossip.runtime.invitations.server import INVITATIONS_PATH, PROOF, TAPPED
from kvgossip.security.invitation import Invitation, InvitationError, answered, asked
from kvgossip.security.tls.certificate import channel_binding, hash_shown_on

CONNECT_TIMEOUT_S = 3.0
ANSWER_TIMEOUT_S = 10.0
"""Longer than a slow disk takes for three syncs."""
_ANSWER_BYTES_MAX = 256 << 10
_CLOSED = (
    "it closed the connection without a response; try again, and if it uses --tls-ca, give this node"
    " --tls-cert and --tls-ca too"
)


class NotReachedError(InvitationError):
    """The node that invites did not answer. Ask again: the invitation may still be open."""


@dataclass(frozen=True, slots=True)
class Welcome:
    """What a machine needs to be a member."""

    cluster: str
    secret: bytes = field(repr=False)
    """The content of a secret file."""
    seeds: tuple[str, ...]
    """Members, the one that has invited first."""


class Invited:
    """A connection to the node that has made an invitation. It has proven that."""

    def __init__(
        self, invitation: Invitation, address: str, context: ssl.SSLContext, *, is_new: bool = False
    ) -> None:
        """Connect to ``address``, and ask who is there. ``is_new``: let the node log the invitation.

        Raises ``NotReachedError``, ``InvitationError`` or ``EndpointError``.
        """
        self.address = Endpoint.parse_remote(address).address
        self._invitation = invitation
        host, port = Endpoint.parse_remote(address)
        self._connection = HTTPSConnection(host, port, timeout=CONNECT_TIMEOUT_S, context=context)
        try:
            self._connection.connect()
        except ssl.SSLError:
            raise NotReachedError(
                "it does not use TLS; does that node have a secret, and is this its peer port?"
            ) from None
        except (OSError, UnicodeError) as error:
            raise NotReachedError(why_not_reached(error)) from None
        self._connection.auto_open = 0  # another connection could lead to somebody else
        self._connection.sock.settimeout(ANSWER_TIMEOUT_S)
        self._certificate = hash_shown_on(self._connection.sock).hex()
        self._binding = channel_binding(self._connection.sock).hex()
        try:
            said = self._ask({"is_new": is_new})
        except InvitationError:
            self.close()
            raise
        self.node, self.cluster = str(said.get("node")), str(said.get("cluster"))

    def take_in(self, applicant: str, node: str) -> Welcome:
        """Use the invitation. Raises ``NotReachedError`` or ``InvitationError``."""
        said = self._ask({"applicant": applicant, "node": node})
        seeds = said.get("seeds")
        others = seeds if isinstance(seeds, list) else []
        return Welcome(
            self.cluster,
            b64decode(str(said.get("secret"))),
            tuple(dict.fromkeys((self.address, *map(str, others)))),
        )

    def close(self) -> None:
        self._connection.close()

    def _ask(self, question: Mapping[str, object]) -> dict[str, object]:
        """The answer to a question, if it comes from the node that invites, and nobody sits between."""
        invitation = self._invitation
        body = json.dumps({**question, "certificate": self._certificate, "binding": self._binding}).encode()
        proof = mac(invitation.key, asked(invitation.id, body))
        try:
            self._connection.request("POST", INVITATIONS_PATH + invitation.id, body, {PROOF: proof.hex()})
            answer = self._connection.getresponse()
            text = answer.read(_ANSWER_BYTES_MAX)
        except (ssl.SSLError, ConnectionError):
            raise NotReachedError(_CLOSED) from None
        except (OSError, HTTPException) as error:
            raise NotReachedError(why_not_reached(error)) from None
        with suppress(ValueError):
            if mac_is_valid(
                invitation.key, answered(proof, text), bytes.fromhex(answer.getheader(PROOF, ""))
            ):
                said: dict[str, object] = json.loads(text)
                if said.get("certificate") != self._certificate:
                    raise InvitationError(TAPPED)
                if answer.status != 200:
                    raise InvitationError(str(said.get("refused")))
                return said
        raise InvitationError(
            "the node at that address does not know this invitation: copy the line again, or run `kvgossip"
            " invite` again"
        )


def reach(invitation: Invitation, context: ssl.SSLContext, *, is_new: bool = False) -> Invited:
    """Find the node that invites at one of the addresses of ``invitation``.

    Raises ``InvitationError``; if no address leads to any node, a ``NotReachedError``.
    """
    reasons, is_silent = [], True
    for address in invitation.addresses:
        try:
            return Invited(invitation, address, context, is_new=is_new)
        except NotReachedError as error:
            reasons.append((address, str(error)))
        except LocalError as error:
            is_silent = False
            reasons.append((address, str(error)))
    kind = NotReachedError if is_silent else InvitationError
    raise kind(by_reason(reasons, between=": "))
