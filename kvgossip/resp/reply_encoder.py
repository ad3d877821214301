"""Encodes a large reply in steps and in chunks, so that it neither blocks the loop nor exists twice.

Each item is freed once it is encoded, provided that the caller has kept no reference to the reply::

    encoder = ReplyEncoder(keyspace, protocol)
    encoder.add((yield from hgetall(client, name)))
    yield from encoder.encode_added()
    return encoder.finish()
"""

from kvgossip.resp.client_state import RedisClient
from kvgossip.resp.replies import AGGREGATE_TYPES, CHUNK_BYTES, ChunkedReply, Reply, encode, header_and_items
from kvgossip.service.keyspace.keyspace import Keyspace, Steps

ITEMS_PER_STEP = 1_024
COST_PER_STEP = 64


class ReplyEncoder:
    """Concatenates the encodings of one or more replies."""

    def __init__(self, keyspace: Keyspace, protocol: int) -> None:
        self.size_bytes = 0
        self._keyspace = keyspace
        self._protocol = protocol
        self._stack: list[Reply] = []
        """The items that are not encoded yet, with the next one last."""
        self._chunks: list[bytes] = []
        self._open_chunk = bytearray()

    def add(self, reply: Reply) -> None:
        self._stack.insert(0, reply)

    def encode_added(self) -> Steps[None]:
        while True:
            self._encode_some()
            if not self._stack:
                return
            self._keyspace.cost += COST_PER_STEP
            yield

    def finish(self) -> ChunkedReply:
        if self._open_chunk:
            self._close_chunk()
        return ChunkedReply(self._chunks)

    def _encode_some(self) -> None:
        stack = self._stack
        for _ in range(ITEMS_PER_STEP):
            if not stack:
                return
            item = stack.pop()
            if isinstance(item, bytes):  # ``encode``, inlined for the most common item
                data = b"$%d\r\n%b\r\n" % (len(item), item)
            elif isinstance(item, ChunkedReply):
                data = item.chunks.pop(0)
                if item.chunks:
                    stack.append(item)
            elif type(item) in AGGREGATE_TYPES:
                assert isinstance(item, list | dict)
                data, children = header_and_items(item, self._protocol)
                stack.extend(reversed(children if isinstance(children, list) else list(children)))
            else:
                data = encode(item, self._protocol)
            self._open_chunk += data
            self.size_bytes += len(data)
            if len(self._open_chunk) >= CHUNK_BYTES:
                self._close_chunk()
                return

    def _close_chunk(self) -> None:
        self._chunks.append(bytes(self._open_chunk))
        self._open_chunk.clear()


def with_encoding(client: RedisClient, steps: Steps[Reply]) -> Steps[Reply]:
    """Extend a handler's steps with those that encode its reply, if that is an array or a map."""
    reply = yield from steps
    if type(reply) not in AGGREGATE_TYPES:
        return reply
    encoder = ReplyEncoder(client.keyspace, client.protocol)
    encoder.add(reply)
    del reply  # lets the encoder free each item
    yield from encoder.encode_added()
    return encoder.finish()
