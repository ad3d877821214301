"""``/v1/mv/{key}``: causal registers, whose concurrent values are all kept until a client resolves them.

One value is answered as it is, several as a JSON list with status 300, unless the client asks for another
form (``api/keys/content_negotiation.py``). An answer has a ``Kv-Context``: what the client has seen of the key. The client
sends it with its next request for the key, also with a read. An answer that shows nothing (409, 412, 413) has
the context that the client sent, if any.
"""

from kvgossip.api.http.problem import ProblemError
from kvgossip.api.http.query import Query
from kvgossip.api.http.request import Request
from kvgossip.api.http.response import BufferedResponse, Response, format_headers
from kvgossip.api.keys import writes
from kvgossip.api.keys.content_negotiation import Representation, choose_representation
from kvgossip.api.keys.etags import etag_of, read_condition_for_etag, write_condition
from kvgossip.api.keys.kv import not_found
from kvgossip.api.keys.precondition import is_not_modified, read_condition
from kvgossip.api.keys.siblings import StreamedSiblings, siblings_response, stream_siblings
from kvgossip.model.causality.hlc import format_stamp
from kvgossip.model.causality.version_vector import VersionVector
from kvgossip.model.cluster_secret import ClusterSecret
from kvgossip.model.ids import Key
from kvgossip.model.tokens.causal_context import decode_context, encode_context
from kvgossip.node.read_path.view import View, response_content_type
from kvgossip.node.write_path.operations import NO_CONDITION, Condition
from kvgossip.service import operations
from kvgossip.service.caller import Caller

CACHE_HEADERS = {"Vary": "Accept, Kv-Context", "Cache-Control": "private, no-cache"}
"""An answer holds what one client has seen, so a cache must not give it to another."""
CACHED_CONTEXTS_MAX = 1_024
CACHED_CONTEXT_CHARS_MAX = 1_024
"""Contexts that are kept, and the length of the longest: 2 MiB with their keys, at most."""
_CONTEXT_CACHE: dict[tuple[bytes, Key, str], str] = {}
"""What a client has seen that was shown a version of a key."""


async def get(caller: Caller, request: Request, key: Key, query: Query) -> Response:
    response = build_get_response(
        caller.node.secret, request, operations.read(caller, key), read_condition(request.headers)
    )
    return (
        response
        if isinstance(response, BufferedResponse)
        else await stream_siblings(caller.node, request, response)
    )


def build_get_response(
    secret: ClusterSecret, request: Request, view: View, condition: Condition
) -> BufferedResponse | StreamedSiblings:
    """Return the response to a GET or HEAD. Raises ``ProblemError`` or ``ContextError``."""
    client_context, value = request.headers.get("Kv-Context"), view.value
    headers = context_headers(secret, view.key, view.context, view.version, client_context) | CACHE_HEADERS
    if value is None:
        return not_found(view, format_headers(headers))
    types = [response_content_type(sibling.value) for sibling in view.siblings if sibling.value is not None]
    representation = choose_representation(request, types)
    tag = etag_of(view.version, representation, is_single=len(types) == 1)
    headers |= {"ETag": f'"{tag}"', "Kv-Stamp": format_stamp(view.stamp), "Kv-Dot": str(view.dot)}
    if len(types) == 1 and value.expires_ms:
        headers["Kv-Expires"] = str(value.expires_ms)
    if condition is not NO_CONDITION:
        try:
            if is_not_modified(read_condition_for_etag(condition, view.version, tag), view.version):
                return BufferedResponse(304, headers)
        except ProblemError as error:
            error.headers = context_headers(secret, view.key, None, "", client_context)
            raise
    if representation is not Representation.RAW:
        return siblings_response(view.siblings, representation, headers)
    headers["Content-Type"] = types[0]
    return BufferedResponse(200, headers, value.body)


async def put(caller: Caller, request: Request, key: Key, query: Query) -> BufferedResponse:
    context = read_context(caller.node.secret, request, key)
    return await writes.put(
        caller, request, key, query, write_condition(read_condition(request.headers)), context
    )


async def delete(caller: Caller, request: Request, key: Key, query: Query) -> BufferedResponse:
    context = read_context(caller.node.secret, request, key)
    return await writes.delete(caller, key, write_condition(read_condition(request.headers)), context)


def read_context(secret: ClusterSecret, request: Request, key: Key) -> VersionVector | None:
    """What the client has seen of the key; None if it sent no context. Raises ``ContextError``."""
    text = request.headers.get("Kv-Context")
    return None if text is None else decode_context(secret, key, text)


def context_headers(
    secret: ClusterSecret,
    key: Key,
    version_vector: VersionVector | None,
    version: str,
    client_context: str | None,
) -> dict[str, str]:
    """The context of a client that sent one, or none, and is shown ``cover``. Raises ``ContextError``.

    A version is read more than once, and most clients send back the context that they got with it, so the
    contexts of the latest versions are cached.
    """
    if version_vector is None:
        if client_context is None:
            return {}
        return {"Kv-Context": encode_context(secret, key, decode_context(secret, key, client_context))}
    cache_key = secret.context_key, key, version
    text = _CONTEXT_CACHE.get(cache_key)
    if text is None:
        text = encode_context(secret, key, version_vector)
        if len(text) <= CACHED_CONTEXT_CHARS_MAX:
            if len(_CONTEXT_CACHE) >= CACHED_CONTEXTS_MAX:
                _CONTEXT_CACHE.clear()
            _CONTEXT_CACHE[cache_key] = text
    if (
        client_context is not None
        and client_context != text
        and (merged := version_vector.join(decode_context(secret, key, client_context))) is not version_vector
    ):
        text = encode_context(secret, key, merged)
    return {"Kv-Context": text}
