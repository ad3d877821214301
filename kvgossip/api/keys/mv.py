"""``/v1/mv/{key}``: causal registers, whose concurrent values are all kept until a client resolves them.

One value is answered as it is, several as a JSON list with status 300, unless the client asks for another
form (``api/keys/content_negotiation.py``). An answer has a ``Kv-Context``: what the client has seen of the key. The client
sends it with its next request for the key, also with a read. An answer that shows nothing (409, 412, 413) has
the context that the client sent, if any.
"""

from kvgossip.api.http.problem import ProblemError
from kvgossip.api.http.query import Query
from kvgossip.api.http.request import Request
from kvgossip.api.http.response import Answer, Response, lines_of
from kvgossip.api.keys import writes
from kvgossip.api.keys.content_negotiation import Form, choose_form
from kvgossip.api.keys.etags import demand_of_read, demand_of_write, tag_of
from kvgossip.api.keys.kv import not_found
from kvgossip.api.keys.precondition import is_known, read_condition
from kvgossip.api.keys.siblings import Parts, send_parts, show_siblings
from kvgossip.model.causality.hlc import format_stamp
from kvgossip.model.causality.version_vector import VersionVector
from kvgossip.model.cluster_secret import ClusterSecret
from kvgossip.model.ids import Key
from kvgossip.model.tokens.causal_context import decode_context, encode_context
from kvgossip.node.read_path.view import View, shown_type
from kvgossip.node.write_path.operations import NO_CONDITION, Condition
from kvgossip.service import operations
from kvgossip.service.caller import Caller

CACHING = {"Vary": "Accept, Kv-Context", "Cache-Control": "private, no-cache"}
"""An answer holds what one client has seen, so a cache must not give it to another."""
KEPT_MAX = 1_024
KEPT_CHARS_MAX = 1_024
"""Contexts that are kept, and the length of the longest: 2 MiB with their keys, at most."""
_CONTEXTS: dict[tuple[bytes, Key, str], str] = {}
"""What a client has seen that was shown a version of a key."""


async def get(caller: Caller, request: Request, key: Key, query: Query) -> Response:
    answer = show(caller.node.secret, request, operations.read(caller, key), read_condition(request.headers))
    return answer if isinstance(answer, Answer) else await send_parts(caller.node, request, answer)


def show(secret: ClusterSecret, request: Request, view: View, condition: Condition) -> Answer | Parts:
    """Return the response to a GET or HEAD. Raises ``ProblemError`` or ``ContextError``."""
    sent, value = request.headers.get("Kv-Context"), view.value
    headers = context_headers(secret, view.key, view.context, view.version, sent) | CACHING
    if value is None:
        return not_found(view, lines_of(headers))
    types = [shown_type(one.value) for one in view.siblings if one.value is not None]
    form = choose_form(request, types)
    tag = tag_of(view.version, form, is_single=len(types) == 1)
    headers |= {"ETag": f'"{tag}"', "Kv-Stamp": format_stamp(view.stamp), "Kv-Dot": str(view.dot)}
    if len(types) == 1 and value.expires_ms:
        headers["Kv-Expires"] = str(value.expires_ms)
    if condition is not NO_CONDITION:
        try:
            if is_known(demand_of_read(condition, view.version, tag), view.version):
                return Answer(304, headers)
        except ProblemError as error:
            error.headers = context_headers(secret, view.key, None, "", sent)
            raise
    if form is not Form.AS_IT_IS:
        return show_siblings(view.siblings, form, headers)
    headers["Content-Type"] = types[0]
    return Answer(200, headers, value.body)


async def put(caller: Caller, request: Request, key: Key, query: Query) -> Answer:
    context = read_context(caller.node.secret, request, key)
    return await writes.put(
        caller, request, key, query, demand_of_write(read_condition(request.headers)), context
    )


async def delete(caller: Caller, request: Request, key: Key, query: Query) -> Answer:
    context = read_context(caller.node.secret, request, key)
    return await writes.delete(caller, key, demand_of_write(read_condition(request.headers)), context)


def read_context(secret: ClusterSecret, request: Request, key: Key) -> VersionVector | None:
    """What the client has seen of the key; None if it sent no context. Raises ``ContextError``."""
    text = request.headers.get("Kv-Context")
    return None if text is None else decode_context(secret, key, text)


def context_headers(
    secret: ClusterSecret, key: Key, cover: VersionVector | None, version: str, sent: str | None
) -> dict[str, str]:
    """The context of a client that sent one, or none, and is shown ``cover``. Raises ``ContextError``.

    A version is read more than once, and most clients send back the context that they got with it, so the
    contexts of the latest versions are cached.
    """
    if cover is None:
        if sent is None:
            return {}
        return {"Kv-Context": encode_context(secret, key, decode_context(secret, key, sent))}
    name = secret.context_key, key, version
    text = _CONTEXTS.get(name)
    if text is None:
        text = encode_context(secret, key, cover)
        if len(text) <= KEPT_CHARS_MAX:
            if len(_CONTEXTS) >= KEPT_MAX:
                _CONTEXTS.clear()
            _CONTEXTS[name] = text
    if (
        sent is not None
        and sent != text
        and (seen := cover.join(decode_context(secret, key, sent))) is not cover
    ):
        text = encode_context(secret, key, seen)
    return {"Kv-Context": text}
