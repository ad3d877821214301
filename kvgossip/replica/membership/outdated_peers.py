"""Tracks the peers whose release is below ``FEATURES_MIN``, so that operators learn which to upgrade.

Such a peer is treated like one behind a network partition. Its handshake never completes, so none of its
messages is processed. If it is a member, it is never live, but quorums and tombstone GC still expect it.

There are two kinds of evidence: a refused handshake, and a member record, which may come from the disk or
from a peer that is still connected to it.
"""

from typing import NamedTuple

from kvgossip.config import FEATURES_MIN
from kvgossip.model.ids import Address
from kvgossip.replica.interface.effects import EffectQueue
from kvgossip.replica.membership.seed_list import SeedList
from kvgossip.replica.membership.swim.member_table import MemberChange, MemberTable

OUTDATED_RELEASE = "its release is too old for this node"
UPGRADE_REMEDY = (
    "stop it and start it with this release on the same data directory (docs/operations/upgrading.md)"
)
REFUSALS_MAX = 256
SILENT_MS_MAX = 60_000
"""How long a refusal is reported. A running peer is refused again sooner."""


class OutdatedPeer(NamedTuple):
    address: Address
    name: str
    """Empty if it is unknown."""


class _Refusal(NamedTuple):
    name: str
    at_ms: int


class OutdatedPeers:
    def __init__(self, table: MemberTable, seeds: SeedList, effects: EffectQueue) -> None:
        self._table = table
        self._seeds = seeds
        self._effects = effects
        self._refusals: dict[Address, _Refusal] = {}
        """The latest refusal at each address, oldest first. It stays after its report, to be logged once."""

    def is_refused(self, address: Address) -> bool:
        """Return True if the last node that was seen at ``address`` is outdated."""
        return address in self._refusals

    def is_at(self, dialed: Address) -> bool:
        """Like ``is_refused``, but the node may advertise another address."""
        return any(self._seeds.is_among(address, (dialed,)) for address in self._refusals)

    def report(self, now_ms: int) -> list[OutdatedPeer]:
        """Return the peers that were refused recently, and the expected members last known as outdated."""
        names = {
            address: refusal.name
            for address, refusal in self._refusals.items()
            if now_ms < refusal.at_ms + SILENT_MS_MAX
        }
        for peer in self._table.expected_members():
            # A member that is known only from the disk may have been upgraded together with this node.
            if peer.is_outdated and (peer.is_confirmed or peer.address in self._refusals):
                names[peer.address] = peer.member.name
        return [OutdatedPeer(*each) for each in sorted(names.items())]

    def record(self, address: Address, name: str, now_ms: int, *, is_logged: bool = False) -> None:
        """Record a refusal, and log the first one unless the transport has done so."""
        if self._refusals.pop(address, None) is None and not is_logged:
            self._log(address)
        self._refusals[address] = _Refusal(name, now_ms)
        if len(self._refusals) > REFUSALS_MAX:
            del self._refusals[next(iter(self._refusals))]

    def remove(self, advertised: Address) -> None:
        """Discard the refusals of a node, including those under the addresses of seeds that lead to it."""
        for address in [each for each in self._refusals if self._seeds.is_among(advertised, (each,))]:
            del self._refusals[address]

    def handle_change(self, change: MemberChange) -> None:
        """Log an outdated member, and discard the refusals of one that was forgotten or upgraded."""
        member = change.member
        if change.kind == "forgotten":
            self.remove(member.peer)
        elif member.features < FEATURES_MIN:
            is_new_process = change.kind in ("joined", "restarted") and change.claim.is_present
            if is_new_process and not self.is_refused(member.peer):
                self._log(member.peer)
        elif change.kind == "restarted":  # perhaps at another address
            self._refusals = {at: each for at, each in self._refusals.items() if each.name != member.name}

    def _log(self, address: Address) -> None:
        self._effects.log("release-refused", peer=address, reason=f"{OUTDATED_RELEASE}: {UPGRADE_REMEDY}")
