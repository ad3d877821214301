"""Announces masters on Sentinel's channels. Only the node publishes there, to its own subscribers."""

from collections.abc import Callable, Mapping, Sequence
from math import inf

from kvgossip.model.ids import Address
from kvgossip.model.member import Member
from kvgossip.model.pubsub import TopicKind
from kvgossip.model.redis_offer import RedisRole
from kvgossip.replica.interface.status import MemberStatus
from kvgossip.resp.failover.client import Client
from kvgossip.resp.replies import encode
from kvgossip.runtime.addresses.endpoint import Endpoint
from kvgossip.runtime.transport.peer_state import LinkState

SENTINEL_CHANNELS = frozenset(
    b"+switch-master +sdown -sdown +odown -odown +slave +sentinel -dup-sentinel +reset-master +new-epoch"
    b" +try-failover +elected-leader +selected-slave +promoted-slave +convert-to-slave +fix-slave-config"
    b" +slave-reconf-sent +slave-reconf-inprog +slave-reconf-done +replica-reconf-done +reboot +tilt -tilt"
    b" +failover-detected +failover-end +failover-end-for-timeout failover-end failover-end-for-timeout"
    b" __sentinel__:hello".split()
)
_SWITCH_CHANNEL = b"+switch-master"

REPEAT_INTERVAL_S = 0.9
"""Just below the interval of the coordinator's polls."""
AFTERMATH_S = 10.0
"""How long the repeats go on after the last change. A peer's late announcement can still follow it."""
REFUSED = "connection refused"
REFUSAL_GAP_S = 3.0
"""A shorter gap in the refusals is only another attempt to connect."""


def is_sentinel_topic(kind: TopicKind, name: bytes) -> bool:
    """Return True if the topic names an announcement, unlike a pattern that merely matches it."""
    if kind is TopicKind.PATTERN:
        return b"switch-master" in name or b"+sdown" in name or b"]sdown" in name
    return kind is TopicKind.CHANNEL and name in SENTINEL_CHANNELS


def wants_repeats(client: Client, lost_member_s: float) -> bool:
    """Return True if the client may obey a repeated ``+switch-master``, and would not reconnect at each one.

    Jedis asks on the connection on which it listens, and ignores a switch to its current master. ioredis only
    listens, and reconnects after any message. In case a client like it gives no name, a connection that only
    listens gets no repeats if it is newer than the last loss of a member.
    """
    if _SWITCH_CHANNEL not in client.topics[TopicKind.CHANNEL]:
        return False
    if client.sentinel.last_discovery is not None:
        return True
    return client.connected_s < lost_member_s and not client.labels.get("lib-name", b"").startswith(
        b"ioredis"
    )


def repeat(client: Client, masters: dict[bytes, Endpoint]) -> None:
    """Announce a switch from each service's master to itself, on no other channel and to no pattern."""
    messages = []
    for service, master in masters.items():
        address = b"%b %d" % (master.host.encode(), master.port)
        messages.append(
            encode([b"message", _SWITCH_CHANNEL, b" ".join((service, address, address))], protocol=2)
        )
    if messages:
        client.send_messages(messages)


def announce(client: Client, switches: dict[bytes, tuple[Endpoint, Endpoint]]) -> None:
    """Tell a subscriber the old and the new address of each service. It needs no permission for that."""
    events = []
    for service, (old, new) in switches.items():
        old_master = b"%b %b %d" % (service, old.host.encode(), old.port)
        events.append((b"+sdown", b"master " + old_master))  # node-redis does not react to the next one
        events.append((_SWITCH_CHANNEL, b"%b %b %d" % (old_master, new.host.encode(), new.port)))
    if events:
        # Lettuce reacts to this one even if the node does not know the name of its service.
        events.append((b"failover-end", events[0][1]))
    messages = []
    for channel, payload in events:
        if channel in client.topics[TopicKind.CHANNEL]:
            messages.append(encode([b"message", channel, payload], protocol=2))
        for pattern, matches in client.patterns.items():
            if matches(channel):
                messages.append(encode([b"pmessage", pattern, channel, payload], protocol=2))
    if messages:
        client.send_messages(messages)


class RepeatSchedule:
    """Decides when a node repeats ``+switch-master`` for a master that has not changed.

    Jedis obeys the last message of any sentinel, and never asks again. A node that is cut off announces its
    own master, because it cannot tell a partition from the crash of all others. The majority cannot hear that
    announcement, so it repeats its own for as long as a member is absent, and for a while after one has
    returned.

    * Only one side of a partition repeats, or clients would alternate between two masters. That is the
      majority of the zone or, in a tie such as that of two nodes, the half that has kept the master. A
      stopped member counts as absent, because it may have started again on the other side.
    * A minority repeats once when it finds that all absent members refuse connections. They have probably
      stopped, and may have left clients behind. It does not go on, because a firewall can look the same.
    """

    def __init__(self, links: Callable[[], Mapping[Address, LinkState]]) -> None:
        self.lost_member_s = -inf
        """When a member last became absent without having stopped."""
        self._links = links
        self._absent: set[int] = set()
        self._states: set[tuple[int, ...]] = set()
        self._until_s = self._repeated_s = self._refused_s = -inf

    def take_due(
        self,
        live: Sequence[MemberStatus],
        absent: Sequence[MemberStatus],
        master: Member | None,
        now_s: float,
    ) -> bool:
        """Return True if ``master`` should be announced now. The lists have the zone's other members."""
        self._note_changes([status.member for status in live], absent, master, now_s)
        if master is None or now_s >= self._until_s or now_s < self._repeated_s + REPEAT_INTERVAL_S:
            return False
        if any(status.member.replica == master.replica and status.state != "alive" for status in live):
            return False  # other nodes may already announce its successor
        is_due = _has_mandate(live, absent, master)
        if absent and self._all_refuse(absent):
            is_due = is_due or now_s >= self._refused_s + REFUSAL_GAP_S
            self._refused_s = now_s
        if is_due:
            self._repeated_s = now_s
        return is_due

    def _all_refuse(self, absent: Sequence[MemberStatus]) -> bool:
        """Other errors, such as a missing route, come and go during a partition."""
        links = self._links()
        errors = (
            links.get(each.member.peer, LinkState()).last_error for each in absent if not each.is_stopped
        )
        return all(REFUSED in error.lower() for error in errors)

    def _note_changes(
        self, live: Sequence[Member], absent: Sequence[MemberStatus], master: Member | None, now_s: float
    ) -> None:
        """Look for signs that a peer may have named another master: a restart, a stop, or a new term."""
        states: set[tuple[int, ...]] = set()
        for member in live:
            if member.redis is not None:
                states.add((member.replica, member.generation))
                if member.redis.term and (master is None or member.replica != master.replica):
                    states.add((member.replica, member.generation, member.redis.term))
        if absent or not self._states <= states:
            self._until_s = now_s + AFTERMATH_S
        absent_replicas: set[int] = {status.member.replica for status in absent if not status.is_stopped}
        if not absent_replicas <= self._absent:
            self.lost_member_s = now_s
        self._states, self._absent = states, absent_replicas


def _has_mandate(live: Sequence[MemberStatus], absent: Sequence[MemberStatus], master: Member) -> bool:
    # After a restart, members count as alive before they have been heard.
    count = 1 + sum(status.state == "alive" and status.heard_ms_ago is not None for status in live)
    size = 1 + len(live) + len(absent)
    if 2 * count != size:
        return 2 * count > size
    offers = [status.member.redis for status in absent]
    if master.redis is not None and master.redis.role is RedisRole.MASTER:
        term = master.redis.term
        return not any(offer and offer.role is RedisRole.MASTER and offer.term > term for offer in offers)
    return all(offer is not None and not offer.role.is_master for offer in offers)
