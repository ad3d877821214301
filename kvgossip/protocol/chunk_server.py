"""The sending side of a transfer: serves the chunks of large entries (``protocol/chunk_fetcher.py``)."""

from collections.abc import Callable

from kvgossip.config import CHUNK_BYTES
from kvgossip.model.ids import Address, Key
from kvgossip.protocol.chunk_fetcher import DigestOf, Name
from kvgossip.protocol.outbox import Outbox
from kvgossip.wire.messages import Chunk, ChunkAsk

SERVED_KEPT_MS = 5_000
"""How long a version is kept after one of its chunks was served, although a later one replaced it."""


class ChunkServer:
    """Answers ``ChunkAsk`` from committed entries.

    Keeps the entry that it served last; otherwise every chunk would cost a read and a digest of the whole. It
    serves this version even when a newer one is here. That is right: the version was durable here, and it can
    be merged like any other.
    """

    def __init__(self, digest_of: DigestOf, outbox: Outbox) -> None:
        self._digest_of = digest_of
        self._outbox = outbox
        self._name: Name | None = None
        self._data = b""
        self._drop_at_ms = 0

    def answer(
        self, sender: Address, ask: ChunkAsk, load: Callable[[Key], bytes | None], now_ms: int
    ) -> None:
        """Send the chunk, or an empty one if this node does not hold the version asked for."""
        name = (ask.key, ask.digest)
        if self._name != name:
            data = load(ask.key)
            is_held = data is not None and self._digest_of(ask.key, data) == ask.digest
            if data is None or not is_held:
                self._outbox.send(sender, Chunk(ask.key, ask.digest, ask.offset, b""))
                return
            if len(data) <= CHUNK_BYTES < len(self._data):  # keep the entry that has more chunks to serve
                self._outbox.send(sender, Chunk(ask.key, ask.digest, ask.offset, data[ask.offset :]))
                return
            self._name, self._data = name, data
        self._drop_at_ms = now_ms + SERVED_KEPT_MS
        self._outbox.send(
            sender, Chunk(ask.key, ask.digest, ask.offset, self._data[ask.offset : ask.offset + CHUNK_BYTES])
        )

    def handle_timer(self, now_ms: int) -> None:
        if self._name is not None and now_ms >= self._drop_at_ms:
            self._name, self._data = None, b""

    def next_deadline_ms(self) -> int | None:
        return None if self._name is None else self._drop_at_ms

    def check_invariants(self) -> None:
        is_right = self._name is None or self._digest_of(self._name[0], self._data) == self._name[1]
        assert is_right, "chunks of another version are served"
