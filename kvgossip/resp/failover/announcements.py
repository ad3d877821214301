"""Sentinel's channels, on which only the node publishes, and only to its own subscribers."""

from kvgossip.model.pubsub import TopicKind
from kvgossip.resp.failover.client import Client
from kvgossip.resp.replies import encode
from kvgossip.runtime.addresses.endpoint import Endpoint

SENTINEL_CHANNELS = frozenset(
    b"+switch-master +sdown -sdown +odown -odown +slave +sentinel -dup-sentinel +reset-master +new-epoch"
    b" +try-failover +elected-leader +selected-slave +promoted-slave +convert-to-slave +fix-slave-config"
    b" +slave-reconf-sent +slave-reconf-inprog +slave-reconf-done +replica-reconf-done +reboot +tilt -tilt"
    b" +failover-detected +failover-end +failover-end-for-timeout failover-end failover-end-for-timeout"
    b" __sentinel__:hello".split()
)
_SWITCH_CHANNEL = b"+switch-master"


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
