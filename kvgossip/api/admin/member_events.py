"""``/v1/cluster/events`` and ``/gossip/on-…``: membership changes as server-sent events.

    event: down
    data: {"kind": "down", "name": "n2", …}

A stream starts with a comment to confirm the connection, and sends further comments as heartbeats. Events are
not replayed, so a client should read ``/v1/cluster/members`` after reconnecting. The last event, ``end``,
gives the reason: the node is stopping, the client fell behind, or its permission was revoked.

Source: WHATWG HTML, "Server-sent events".
"""

import json
from functools import partial

from kvgossip.api.admin.member_json import event_json
from kvgossip.api.http.problem import Problem, ProblemError
from kvgossip.api.http.request import Request
from kvgossip.api.http.response import Json, Response
from kvgossip.api.streaming_response import EVENT_STREAM_TYPE, SSE_RETRY, StreamingResponse, sse_retry_on_503
from kvgossip.runtime.node import Node
from kvgossip.runtime.streams.member_feed import SUBSCRIPTIONS_MAX, EndReason, MemberEventKind
from kvgossip.service.caller import check_ready

KEEP_ALIVE_S = 15.0
"""Heartbeat interval, shorter than the timeouts of common proxies and of the CLI."""
_HEARTBEAT = b": nothing new\n\n"


class EventStream:
    def __init__(self, *kinds: MemberEventKind) -> None:
        self._kinds = frozenset(kinds)

    async def __call__(self, node: Node, request: Request) -> Response:
        feed = node.member_feed
        with sse_retry_on_503(request):
            check_ready(node)
            if feed.is_full:
                raise ProblemError(
                    Problem.TOO_MANY_LISTENERS,
                    f"the limit of {SUBSCRIPTIONS_MAX} event streams has been reached; close some, or try"
                    " another node",
                )
        stream = StreamingResponse(
            node, request, 200, {"Content-Type": EVENT_STREAM_TYPE, "Cache-Control": "no-store"}
        )
        if request.method == "HEAD":
            await stream.prepare()
            return stream
        listener = feed.subscribe(self._kinds)
        request.permit.on_revoked(partial(listener.end, EndReason.FORBIDDEN))
        try:
            stream.force_close()  # the connection ends with the stream
            await stream.prepare()
            await stream.write(b": listening\n" + SSE_RETRY)
            while not listener.is_finished:
                event = await listener.next(KEEP_ALIVE_S)
                if event is not None:
                    document = event_json(event)
                    assert isinstance(document, dict)
                    await stream.write(_encode(str(document["kind"]), document))
                elif listener.end_reason is None:
                    await stream.write(_HEARTBEAT)
            assert listener.end_reason is not None
            await stream.write(_encode("end", {"kind": "end", "reason": listener.end_reason.value}))
            await stream.write_eof()
        finally:
            feed.unsubscribe(listener)
        return stream


def _encode(kind: str, document: Json) -> bytes:
    """Encode one event. The data fits on one line, because JSON escapes line breaks in strings."""
    return f"event: {kind}\ndata: {json.dumps(document)}\n\n".encode()


all_events = EventStream(*MemberEventKind)
on_join = EventStream(MemberEventKind.JOIN)
on_alive = EventStream(MemberEventKind.ALIVE)
on_dead = EventStream(MemberEventKind.DOWN)
on_change = EventStream(MemberEventKind.CHANGE)
