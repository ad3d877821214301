"""Gossips membership updates, piggybacked on other messages and in rounds.

An *update* is a claim, or a record with its claim. The message and the settings call updates "news".

An update gets ``news_mult * ceil(log10(members + 1))`` transmissions. The least transmitted updates go first,
and claims go before records (SWIM, section 4.1). A later update about a member replaces
an earlier one. If an update is lost anyway, ``state_sync.py`` repairs the difference.

A gossip round sends one message to each of ``news_fanout`` members. Half of ``member_message_bytes_max`` is
its size limit, which fits the largest record. Rounds run only while updates are queued, so they cost an idle
cluster nothing.

Updates are appended to the frame, so no message type needs a field for them. The rounds are needed as well,
because an idle node sends too few frames to spread a suspicion quickly.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from math import ceil, log10
from operator import attrgetter

from kvgossip.config import Tuning
from kvgossip.model.ids import Address, ReplicaId
from kvgossip.model.member import Member
from kvgossip.replica.interface.outbox import Outbox
from kvgossip.wire.messages import Claim, MemberNews, MemberRecord

COALESCE_MS = 10
"""How long the first update waits, so that others can share its message."""
CLAIM_BYTES = 34
"""The maximum encoded size of a claim."""
RECORD_FIXED_BYTES = 150
"""The maximum encoded size of a record, excluding its strings."""
QUEUED_MEMBERS_MAX = 1_024
"""The most members with queued updates. Beyond that the oldest are dropped and left to state sync."""

type ChooseAddresses = Callable[[int], Sequence[Address]]
"""Returns the addresses of the given number of random live members."""


@dataclass(slots=True)
class _QueuedUpdate:
    update: MemberRecord | Claim
    replica: ReplicaId
    is_record: bool
    size_bytes: int
    transmit_count: int = 0

    def is_replaced_by(self, newer: MemberRecord | Claim) -> bool:
        """Return True if a newer update about the same member makes this one obsolete."""
        if isinstance(newer, MemberRecord):
            return True  # it has both the metadata and the state
        if isinstance(self.update, MemberRecord):
            return False  # the metadata still has to spread
        # ``claim`` is the state and incarnation, without the node that asserts them. If A and B both suspect
        # a member, both updates are kept, because each is a confirmation.
        return self.update.claim != newer.claim


_SEND_ORDER = attrgetter("transmit_count", "is_record")


class MemberUpdateQueue:
    def __init__(self, tuning: Tuning, outbox: Outbox, choose_peers: ChooseAddresses) -> None:
        self._tuning = tuning
        self._outbox = outbox
        self._choose_peers = choose_peers
        self._items: dict[ReplicaId, list[_QueuedUpdate]] = {}
        self._next_round_ms: int | None = None
        self._last_round_ms = 0
        self._transmit_limit = 0
        """The limit at the last transmission, which no queued update has reached."""

    def __len__(self) -> int:
        return sum(map(len, self._items.values()))

    def add(self, update: MemberRecord | Claim) -> None:
        replica = update.member.replica if isinstance(update, MemberRecord) else update.replica
        if replica not in self._items and len(self._items) >= QUEUED_MEMBERS_MAX:
            del self._items[next(iter(self._items))]
        kept = [item for item in self._items.get(replica, []) if not item.is_replaced_by(update)]
        queued = _QueuedUpdate(update, replica, isinstance(update, MemberRecord), item_bytes(update))
        self._items[replica] = [*kept, queued]

    def clear(self) -> None:
        self._items.clear()

    def handle_timer(self, now_ms: int, member_count: int) -> None:
        """Schedule a round if updates are queued (``add`` does not), and run it once it is due."""
        if not self._items:
            self._next_round_ms = None
            return
        if self._next_round_ms is None:
            self._next_round_ms = max(
                now_ms + COALESCE_MS, self._last_round_ms + self._tuning.news_interval_ms
            )
        if now_ms < self._next_round_ms:
            return
        self._last_round_ms = now_ms
        self._next_round_ms = now_ms + self._tuning.news_interval_ms
        for address in self._choose_peers(self._tuning.news_fanout):
            message = self.take(self._tuning.member_message_bytes_max // 2, member_count)
            if message is None:
                return
            self._outbox.send(address, message)

    def next_deadline_ms(self) -> int | None:
        return self._next_round_ms

    def take(self, bytes_max: int, member_count: int) -> MemberNews | None:
        """Build a message from the least transmitted updates that fit, or return None if there are none."""
        if not self._items:
            return None
        chosen = self._choose(bytes_max)
        for item in chosen:
            item.transmit_count += 1
        self._drop_fully_transmitted(chosen, member_count)
        if not chosen:
            return None
        records = tuple(item.update for item in chosen if isinstance(item.update, MemberRecord))
        claims = tuple(item.update for item in chosen if isinstance(item.update, Claim))
        return MemberNews(records, claims)

    def _choose(self, bytes_max: int) -> list[_QueuedUpdate]:
        queued = [item for items in self._items.values() for item in items]
        chosen = []
        bytes_left = bytes_max
        for item in sorted(queued, key=_SEND_ORDER):
            if item.size_bytes <= bytes_left:
                chosen.append(item)
                bytes_left -= item.size_bytes
            if bytes_left < CLAIM_BYTES:  # not even the smallest update fits
                break
        return chosen

    def _drop_fully_transmitted(self, chosen: Sequence[_QueuedUpdate], member_count: int) -> None:
        limit = self._tuning.news_mult * max(ceil(log10(member_count + 1)), 1)
        if limit < self._transmit_limit:  # the cluster has shrunk, so any update may have reached it
            replicas = list(self._items)
        else:
            replicas = list(dict.fromkeys(item.replica for item in chosen if item.transmit_count >= limit))
        self._transmit_limit = limit
        for replica in replicas:
            items = self._items[replica]
            remaining = [item for item in items if item.transmit_count < limit]
            if remaining:
                self._items[replica] = remaining
            else:
                del self._items[replica]


def item_bytes(item: MemberRecord | Claim) -> int:
    """Return an upper bound on the encoded size of ``item``."""
    return CLAIM_BYTES if isinstance(item, Claim) else record_bytes(item.member)


def record_bytes(member: Member) -> int:
    """Return an upper bound on the encoded size of a record, allowing 3 bytes of header per string."""
    texts = (member.name, member.peer, member.api, member.software, member.zone, *member.health_problems)
    tags = [text for tag in member.tags for text in tag]
    redis_bytes = 0 if member.redis is None else member.redis.size_bytes
    return RECORD_FIXED_BYTES + redis_bytes + sum(len(text.encode()) + 3 for text in (*texts, *tags))
