"""Resolves a host name on a peer, so that a node can check how others see its own name.

The request is ``GET /v1/peer/names/HOST`` on the peer port, and the response is a JSON list of addresses. The
request carries a MAC under the cluster secret, so that outsiders cannot trigger DNS lookups.
"""

import json
from collections.abc import Sequence
from contextlib import suppress
from ssl import SSLContext
from urllib.parse import quote

from aiohttp import ClientError, ClientSession, ClientTimeout, web

from kvgossip.model.cluster_identity import mac, mac_is_valid
from kvgossip.runtime.addresses.address_discovery import is_public_address
from kvgossip.runtime.addresses.endpoint import Endpoint
from kvgossip.runtime.addresses.resolver import LOOKUP_TIMEOUT_S, DnsResolver, LookupFailedError
from kvgossip.security.tls.contexts import PortTls

NAMES_PATH = "/v1/peer/names/"
_PROOF_HEADER = "Kvgossip-Proof"
_RESPONSE_BYTES_MAX = 16 << 10


class RemoteNameLookup:
    """The client and server of remote lookups.

    ``keys`` has one key per cluster secret, and so several during a secret rotation. Requests are signed with
    the first key, and accepted under any of them.
    """

    def __init__(
        self,
        keys: Sequence[bytes],
        resolver: DnsResolver,
        tls: PortTls | None = None,
        *,
        rejects_public_peers: bool = False,
    ) -> None:
        self._tls = tls
        self._rejects_public_peers = rejects_public_peers
        self._keys = keys
        self._resolver = resolver

    async def handle_request(self, request: web.BaseRequest) -> web.Response | None:
        """Return the response, or None if the MAC is invalid or the source address is not allowed."""
        if self._rejects_public_peers and (not request.remote or is_public_address(request.remote)):
            return None
        host = request.path.removeprefix(NAMES_PATH)
        with suppress(ValueError):
            proof = bytes.fromhex(request.headers.get(_PROOF_HEADER, ""))
            if any(mac_is_valid(key, _mac_input(host), proof) for key in self._keys):
                try:
                    return web.json_response(await self._resolver.resolve(host))
                except LookupFailedError:
                    return web.json_response([])
        return None

    async def query(self, peer: Endpoint, host: str) -> list[str] | None:
        """Return the addresses to which ``peer`` resolves ``host``, or None if the request fails."""
        # Try the same kinds of connection as for a link. A context of None means plaintext.
        contexts = (None,) if self._tls is None else self._tls.dial_contexts
        for context in contexts:
            addresses = await self._query(peer, host, context)
            if addresses is not None:
                return addresses
        return None

    async def _query(self, peer: Endpoint, host: str, context: SSLContext | None) -> list[str] | None:
        url = f"{'http' if context is None else 'https'}://{peer}{NAMES_PATH}{quote(host, safe='')}"
        headers = {_PROOF_HEADER: mac(self._keys[0], _mac_input(host)).hex()}
        timeout = ClientTimeout(total=2 * LOOKUP_TIMEOUT_S)
        try:
            async with (
                ClientSession(timeout=timeout) as session,
                session.get(url, headers=headers, allow_redirects=False, ssl=context or True) as response,
            ):
                if response.status != 200:
                    return None
                addresses = json.loads(await response.content.read(_RESPONSE_BYTES_MAX))
        except ClientError, OSError, ValueError:
            return None
        return [text for text in addresses if isinstance(text, str)] if isinstance(addresses, list) else None


def _mac_input(host: str) -> bytes:
    return b"name:" + host.encode()
