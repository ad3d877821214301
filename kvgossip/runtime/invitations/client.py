"""The client side of the invitation protocol, with blocking I/O because it runs before the node starts."""

import json
import socket
import ssl
import struct
from base64 import b64decode
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from http.client import HTTPException, HTTPResponse, HTTPSConnection

from kvgossip.errors import LocalError, connect_failure_reason, group_by_reason
from kvgossip.model.cluster_identity import mac, mac_is_valid
from kvgossip.runtime.addresses.endpoint import Endpoint
from kvgossip.runtime.invitations.server import INVITATIONS_PATH, PROOF_HEADER, TLS_INTERCEPTED
from kvgossip.security.invitation import Invitation, InvitationError, request_mac_input, response_mac_input
from kvgossip.security.tls.certificate import channel_binding, peer_certificate_hash

CONNECT_TIMEOUT_S = 3.0
RESPONSE_TIMEOUT_S = 10.0
"""Long enough for three fsyncs on a slow disk."""
_RESPONSE_BYTES_MAX = 256 << 10
_CLOSED_MESSAGE = (
    "it closed the connection without a response; try again, and if it uses --tls-ca, give this node"
    " --tls-cert and --tls-ca too"
)


class InviterUnreachableError(InvitationError):
    """The inviting node did not respond. The invitation may still be valid, so a retry is safe."""


class InviterFailedError(InvitationError):
    """The inviting node has a fault of its own, such as a full disk. The same applicant may retry."""


@dataclass(frozen=True, slots=True)
class JoinCredentials:
    cluster: str
    secret: bytes = field(repr=False)
    """The content of a secret file."""
    seeds: tuple[str, ...]
    """Addresses of members, starting with the inviting node."""
    profile: str
    files: Mapping[str, str] = field(repr=False)
    """The shared files of ``runtime/security_directory.py``, if the cluster has any."""


class InvitationClient:
    """An authenticated connection to the node that issued an invitation."""

    def __init__(
        self, invitation: Invitation, address: str, context: ssl.SSLContext, *, is_new: bool = False
    ) -> None:
        """Connect to ``address`` and authenticate the node.

        ``kvgossip invite`` sets ``is_new`` when it tests an invitation that it has just created, which makes
        the inviting node log the creation.

        Raises ``InviterUnreachableError``, ``InvitationError`` or ``EndpointError``.
        """
        self.address = Endpoint.parse_remote(address).address
        self._invitation = invitation
        host, port = Endpoint.parse_remote(address)
        self._connection = HTTPSConnection(host, port, timeout=CONNECT_TIMEOUT_S, context=context)
        try:
            self._connection.connect()
        except ssl.SSLError:
            raise InviterUnreachableError(
                "it does not use TLS; does that node have a secret, and is this its peer port?"
            ) from None
        except (OSError, UnicodeError) as error:
            raise InviterUnreachableError(connect_failure_reason(error)) from None
        self._connection.auto_open = 0  # a reconnect could reach a different server
        self._connection.sock.settimeout(RESPONSE_TIMEOUT_S)
        self._certificate_hash = peer_certificate_hash(self._connection.sock).hex()
        self._binding = channel_binding(self._connection.sock).hex()
        try:
            document = self._request({"is_new": is_new})
        except InvitationError:
            self.close()
            raise
        self.node, self.cluster = str(document.get("node")), str(document.get("cluster"))

    def redeem(self, applicant_id: str, node: str) -> JoinCredentials:
        """Exchange the invitation for the secret, on behalf of the new node named ``node``.

        The new node must have saved ``applicant_id`` beforehand, because only a retry with the same ID
        succeeds. Raises ``InviterUnreachableError``, ``InviterFailedError`` or ``InvitationError``.
        """
        document = self._request({"applicant": applicant_id, "node": node})
        seeds = document.get("seeds")
        files = document.get("files")
        other_seeds = seeds if isinstance(seeds, list) else []
        return JoinCredentials(
            self.cluster,
            b64decode(str(document.get("secret"))),
            tuple(dict.fromkeys((self.address, *map(str, other_seeds)))),
            str(document.get("profile", "lan")),
            files if isinstance(files, dict) else {},
        )

    def close(self) -> None:
        self._connection.close()

    def _request(self, fields: Mapping[str, object]) -> dict[str, object]:
        """Send a signed request. Return the response if it is authentic and TLS was not intercepted."""
        invitation = self._invitation
        body = json.dumps(
            {**fields, "certificate": self._certificate_hash, "binding": self._binding}
        ).encode()
        proof = mac(invitation.key, request_mac_input(invitation.id, body))
        try:
            response = self._post(body, proof)
            response_body = response.read(_RESPONSE_BYTES_MAX)
        except ssl.SSLError, ConnectionError:
            raise InviterUnreachableError(_CLOSED_MESSAGE) from None
        except (OSError, HTTPException) as error:
            raise InviterUnreachableError(connect_failure_reason(error)) from None
        with suppress(ValueError):
            if mac_is_valid(
                invitation.key,
                response_mac_input(proof, response_body),
                bytes.fromhex(response.getheader(PROOF_HEADER, "")),
            ):
                document: dict[str, object] = json.loads(response_body)
                if document.get("certificate") != self._certificate_hash:
                    raise InvitationError(TLS_INTERCEPTED)
                if response.status != 200:
                    error_type = InviterFailedError if response.status == 503 else InvitationError
                    raise error_type(str(document.get("refused")))
                return document
        if "applicant" in fields:  # the node has just shown that it knows the invitation
            raise InviterFailedError(f"{self.node} has failed to redeem the invitation, and its log says why")
        raise InvitationError(
            "the node at that address does not know this invitation: copy the line again, or run `kvgossip"
            " invite` again"
        )

    def _post(self, body: bytes, proof: bytes) -> HTTPResponse:
        """Send a request, so that it cannot arrive and use up the invitation after it has been given up."""
        connection, sock = self._connection, self._connection.sock
        if sock is None:
            raise ConnectionResetError
        _set_reset_on_close(sock, is_enabled=True)
        try:
            connection.request(
                "POST", INVITATIONS_PATH + self._invitation.id, body, {PROOF_HEADER: proof.hex()}
            )
            response = connection.getresponse()
        except BaseException:
            self.close()
            raise
        _set_reset_on_close(sock, is_enabled=False)
        return response


def connect_to_inviter(
    invitation: Invitation, context: ssl.SSLContext, *, is_new: bool = False
) -> InvitationClient:
    """Try each address of ``invitation`` until one leads to the inviting node.

    Raises ``InviterUnreachableError`` if no address responds, and ``InvitationError`` for other failures.
    """
    reasons, all_unreachable = [], True
    for address in invitation.addresses:
        try:
            return InvitationClient(invitation, address, context, is_new=is_new)
        except InviterUnreachableError as error:
            reasons.append((address, str(error)))
        except LocalError as error:
            all_unreachable = False
            reasons.append((address, str(error)))
    error_type = InviterUnreachableError if all_unreachable else InvitationError
    raise error_type(group_by_reason(reasons, separator=": "))


def _set_reset_on_close(sock: socket.socket, *, is_enabled: bool) -> None:
    """Choose whether a close, even by the death of the process, discards unsent data."""
    with suppress(OSError):
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", is_enabled, 0))
