"""A question between peers: which addresses does this host name have where you are?

``GET /v1/peer/names/HOST`` on the listener for peers, with a proof of the cluster's secret, so that no
stranger makes a node look up names. The answer is a JSON list.
"""

import json
from collections.abc import Sequence
from contextlib import suppress
from ssl import SSLContext
from urllib.parse import quote

from aiohttp import ClientError, ClientSession, ClientTimeout, web

from kvgossip.model.cluster_secret import mac, mac_is_valid
from kvgossip.runtime.addresses.endpoint import Endpoint
from kvgossip.runtime.addresses.interfaces import is_on_internet
from kvgossip.runtime.addresses.resolver import LOOKUP_TIMEOUT_S, LookupFailedError, Names
from kvgossip.security.tls.contexts import PortTls

NAMES_PATH = "/v1/peer/names/"
_PROOF = "Kvgossip-Proof"
_ANSWER_BYTES_MAX = 16 << 10


class NameQuestion:
    """Both sides of the question. ``keys`` are those that nodes share.

    The first makes the proof, and a proof with any of them is accepted.
    """

    def __init__(
        self,
        keys: Sequence[bytes],
        names: Names,
        tls: PortTls | None = None,
        *,
        shuns_internet: bool = False,
    ) -> None:
        self._tls = tls
        self._shuns_internet = shuns_internet
        self._keys = keys
        self._names = names

    async def answer(self, request: web.BaseRequest) -> web.Response | None:
        """None if the request does not prove the secret, or comes from where this node wants no peers."""
        if self._shuns_internet and (not request.remote or is_on_internet(request.remote)):
            return None
        host = request.path.removeprefix(NAMES_PATH)
        with suppress(ValueError):
            proof = bytes.fromhex(request.headers.get(_PROOF, ""))
            if any(mac_is_valid(key, _proven(host), proof) for key in self._keys):
                try:
                    return web.json_response(await self._names.look_up(host))
                except LookupFailedError:
                    return web.json_response([])
        return None

    async def ask(self, peer: Endpoint, host: str) -> list[str] | None:
        """The addresses that ``peer`` finds for ``host``; None if it cannot say."""
        ways = (None,) if self._tls is None else self._tls.ways_to_dial
        for context in ways:
            found = await self._ask(peer, host, context)
            if found is not None:
                return found
        return None

    async def _ask(self, peer: Endpoint, host: str, context: SSLContext | None) -> list[str] | None:
        url = f"{'http' if context is None else 'https'}://{peer}{NAMES_PATH}{quote(host, safe='')}"
        proof = {_PROOF: mac(self._keys[0], _proven(host)).hex()}
        timeout = ClientTimeout(total=2 * LOOKUP_TIMEOUT_S)
        try:
            async with (
                ClientSession(timeout=timeout) as session,
                session.get(url, headers=proof, allow_redirects=False, ssl=context or True) as answer,
            ):
                if answer.status != 200:
                    return None
                found = json.loads(await answer.content.read(_ANSWER_BYTES_MAX))
        except (ClientError, OSError, ValueError):
            return None
        return [text for text in found if isinstance(text, str)] if isinstance(found, list) else None


def _proven(host: str) -> bytes:
    return b"name:" + host.encode()
