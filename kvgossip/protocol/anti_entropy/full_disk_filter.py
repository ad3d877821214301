"""What an exchange sends to a peer whose disk is full: its tombstones, and one value as a probe.

Such a peer discards values, so it would otherwise be sent all that it lacks in every exchange. The probe is
for a peer whose last commit was refused: it reports a full disk until a commit succeeds, and without any
value it would have nothing to commit.

The sender's knowledge may be out of date, and then the peer refuses nothing and cannot tell that entries are
missing. So the sender alone keeps the session from counting as settled: once it has withheld an entry, it
does not share its clock.
"""

from collections.abc import Callable
from dataclasses import replace
from typing import TypeVar

from kvgossip.errors import EncodingError
from kvgossip.model.encoding.entries import decode_entry
from kvgossip.model.ids import Address
from kvgossip.wire.messages import Compared, Fetched, Give, InlineEntry, Offer

IsDiskFull = Callable[[Address], bool]
"""True if the member at an address, which may be this node, reports a full disk."""
A = TypeVar("A", Compared, Fetched)


def is_delete(entry: InlineEntry) -> bool:
    """True for an entry that a node with a full disk accepts."""
    try:
        return decode_entry(entry.key, entry.data).is_tombstone
    except EncodingError:
        return False


class FullDiskFilter:
    """The filter of one session. It is applied to finished messages, so the work for each stays bounded."""

    def __init__(self, is_peer_full: Callable[[], bool]) -> None:
        self._is_peer_full = is_peer_full
        self._has_probed = False
        self.has_withheld = False

    def filter_response(self, response: A) -> A:
        if not self._is_peer_full():
            return response
        entries = tuple(filter(self._allows, response.entries))
        return replace(response, entries=entries, offers=tuple(filter(self._allows, response.offers)))

    def filter_give(self, give: Give) -> Give:
        """The result may be empty. It is sent all the same, because its answer paces the session."""
        if not self._is_peer_full():
            return give
        items: tuple[InlineEntry | Offer, ...] = (*give.entries, *give.offers)
        allowed = [(index, item) for index, item in enumerate(items) if self._allows(item)]
        return replace(
            give,
            entries=tuple(item for _, item in allowed if isinstance(item, InlineEntry)),
            offers=tuple(item for _, item in allowed if isinstance(item, Offer)),
            later_count=sum(index < give.later_count for index, _ in allowed),
        )

    def _allows(self, item: InlineEntry | Offer) -> bool:
        if isinstance(item, InlineEntry) and is_delete(item):  # only values are large enough to be offered
            return True
        if self._has_probed:
            self.has_withheld = True
            return False
        self._has_probed = True
        return True
