"""Makes anti-entropy send only tombstones and a single value to a peer whose disk is full.

Such a peer discards values, so without this filter every exchange would resend all of its missing data. The
single value is a *disk probe*. It helps a peer whose last commit failed: that peer reports a full disk until
a commit succeeds, and needs at least one value to attempt that commit.

The peer's disk may have recovered since its report. The peer then accepts everything that arrives, and cannot
tell that values were withheld. Once the sender has withheld an entry, it therefore does not share its node
clock. The peer would otherwise adopt that clock, and claim to have writes that it never received.
"""

from collections.abc import Callable

from msgspec import structs

from kvgossip.model.ids import Address
from kvgossip.replica.writes.admission import fits_full_disk
from kvgossip.wire.messages import Compared, Fetched, Give, InlineEntry, Offer

type IsDiskFull = Callable[[Address], bool]
"""True if the member at an address, which may be this node, reports a full disk."""


class FullDiskFilter:
    """Filters one session's messages after they are built, which bounds the work per message."""

    def __init__(self, is_peer_full: Callable[[], bool]) -> None:
        self._is_peer_full = is_peer_full
        self._has_probed = False
        self.has_withheld = False

    def filter_response[A: (Compared, Fetched)](self, response: A) -> A:
        if not self._is_peer_full():
            return response
        entries = tuple(filter(self._admit, response.entries))
        return structs.replace(response, entries=entries, offers=tuple(filter(self._admit, response.offers)))

    def filter_give(self, give: Give) -> Give:
        """Filter a ``Give``. Even an empty result must be sent, because its response paces the session.

        ``newer_count`` says how many of the leading items are newer than the peer's versions, so it is
        recounted over the items that remain.
        """
        if not self._is_peer_full():
            return give
        items: tuple[InlineEntry | Offer, ...] = (*give.entries, *give.offers)
        allowed = [(index, item) for index, item in enumerate(items) if self._admit(item)]
        return structs.replace(
            give,
            entries=tuple(item for _, item in allowed if isinstance(item, InlineEntry)),
            offers=tuple(item for _, item in allowed if isinstance(item, Offer)),
            newer_count=sum(index < give.newer_count for index, _ in allowed),
        )

    def _admit(self, item: InlineEntry | Offer) -> bool:
        """Return True to send ``item``, and record whether it was the disk probe or was withheld."""
        if isinstance(item, InlineEntry) and fits_full_disk(
            item
        ):  # only values are large enough to be offered
            return True
        if self._has_probed:
            self.has_withheld = True
            return False
        self._has_probed = True
        return True
