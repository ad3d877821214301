"""Membership at the replica level: piggybacked updates, persistence, and forgetting members."""

import pytest

from kvgossip.config import Tuning
from kvgossip.model.member import EPHEMERAL_TAG, MemberState
from kvgossip.replica.health.reporter import Vitals
from kvgossip.replica.interface.effects import Send
from kvgossip.wire import codec, messages
from tests.replica.manual_replica import ManualReplica, kv, run, states, table_of, with_tuning
from tests.replica.membership.clusters import settled_cluster

DAY_MS = 24 * 3_600_000
MEMBERSHIP_MESSAGES = (
    messages.Hello,
    messages.MemberSyn,
    messages.MemberAck,
    messages.MemberAck2,
    messages.MemberNews,
)


def frames(node: ManualReplica) -> list[tuple[messages.Message, messages.MemberNews | None, int]]:
    taken, node.sends = node.sends, []
    return [(*codec.decode_frame(send.data), len(send.data)) for send in taken]


def test_membership_updates_piggyback_on_data_up_to_one_kibibyte() -> None:
    node, *others = settled_cluster(3)
    frames(node)
    for number in range(8):
        tags = tuple((f"tag{i}", "v" * 60) for i in range(number, 16))
        node.replica.set_tags(tags, node.now)
    for other in table_of(node).live():
        table_of(node).suspect(other.member.replica, node.ms)
    node.write(kv("k"), b"body")
    node.advance(5)
    [(push, updates, size), *_] = [sent for sent in frames(node) if isinstance(sent[0], messages.RumorPush)]
    assert updates is not None
    assert len(updates.claims) == len(others)
    assert size - len(codec.encode(push)) <= Tuning().news_bytes_max


def test_nothing_is_piggybacked_on_membership_messages() -> None:
    nodes = settled_cluster(4)
    nodes[0].replica.set_tags((("rack", "7"),), nodes[0].now)
    carriers: list[messages.Message] = []

    def observe(send: Send) -> bool:
        message, updates = codec.decode_frame(send.data)
        if updates is not None:
            carriers.append(message)
        return False

    run(nodes, 3_000, drops=observe)
    assert carriers, "no update was piggybacked"
    assert not [message for message in carriers if isinstance(message, MEMBERSHIP_MESSAGES)]
    for node in nodes[1:]:
        assert table_of(node).find(table_of(nodes[0]).local_member.replica) == table_of(nodes[0]).local_member


def test_restarted_node_relearns_the_health_problems_of_its_peers() -> None:
    """Health problems are not persisted, and the peers' records have not changed in the meantime."""
    n1, n2 = settled_cluster(2)
    n1.replica.handle_vitals(Vitals(0, 0, 0, ("disk-full",)), n1.now)
    n1.replica.set_tags((("rack", "7"),), n1.now)
    run([n1, n2], 1_000)
    restarted = n2.crash_and_restart(start=9)
    run([n1, restarted], 1_000)
    found = table_of(restarted).find(table_of(n1).local_member.replica)
    assert found is not None
    assert "disk-full" in found.health_problems


def test_piggybacked_updates_are_applied() -> None:
    n1, n2, n3 = settled_cluster(3)
    suspect = table_of(n3).local_member.replica
    worse = table_of(n1).peers[suspect].claim.with_state(MemberState.SUSPECT)
    claim = messages.Claim(suspect, worse, table_of(n2).local_member.replica)
    n1.receive_bytes(n2, codec.encode(messages.Nack(1), messages.MemberNews((), (claim,))))
    assert states(n1)["n3"] == "suspect"


def test_clock_offsets_come_from_pings_and_acks() -> None:
    nodes = [
        ManualReplica("n1", seeds=("n2",), start=1),
        ManualReplica("n2", start=2, wall_ms=1_700_000_009_000),
    ]
    run(nodes, 5_000)
    other = table_of(nodes[1]).local_member.replica
    offset_ms = nodes[0].replica.wall_clock.offsets.offset_ms(other)
    assert offset_ms is not None
    assert abs(offset_ms - 9_000) <= 5


def test_restarted_node_loads_its_members_and_their_states() -> None:
    n1, _two, n3 = nodes = settled_cluster(3)
    run(nodes[:2], 30_000)
    assert states(n1)["n3"] == "down"
    restarted = n1.crash_and_restart(start=9)
    assert set(states(restarted)) == {"n1", "n2", "n3"}
    assert states(restarted)["n3"] == "down"
    assert table_of(restarted).local_member.generation == table_of(n1).local_member.generation + 1
    assert list(table_of(restarted).live()) == [], "no member is live before its first message"
    assert table_of(restarted).peers[table_of(n3).local_member.replica].claim == (
        table_of(n1).peers[table_of(n3).local_member.replica].claim
    )


def test_load_is_gossiped_but_not_persisted() -> None:
    n1, n2 = settled_cluster(2)
    vitals = Vitals(cpu_permille=900, memory_bytes=1 << 30, disk_free_bytes=1 << 40)
    n1.replica.handle_vitals(vitals, n1.now)
    n1.perform_effects()
    assert n1.commits == []
    run([n1, n2], 3_000)
    found = table_of(n2).find(table_of(n1).local_member.replica)
    assert found is not None
    assert found.load.memory_bytes == 1 << 30
    restarted = n2.crash_and_restart(start=9)
    stored = table_of(restarted).find(found.replica)
    assert stored is not None
    assert stored.load.memory_bytes == 0


@pytest.mark.slow
def test_member_announces_its_entry_count_and_staleness() -> None:
    n1, n2 = settled_cluster(2)
    n1.write(kv("a"), b"1")

    def announced() -> tuple[int, int]:
        n1.replica.handle_vitals(Vitals(0, 0, 0), n1.now)
        run([n1, n2], 3_000)
        found = table_of(n2).find(table_of(n1).local_member.replica)
        assert found is not None
        return found.entries, found.staleness_ms

    assert announced() == (1, 0)
    run([n1], 400_000)
    assert announced() == (1, 240_000)
    restarted = n1.crash_and_restart(start=9, seeds=["n2"])
    restarted.replica.handle_vitals(Vitals(0, 0, 0), restarted.now)
    run([restarted], 130_000)
    restarted.replica.handle_vitals(Vitals(0, 0, 0), restarted.now)
    assert table_of(restarted).local_member.staleness_ms == 120_000, (
        "it has compared nothing since it started"
    )


@pytest.mark.slow
def test_unhealthy_member_stays_alive_but_is_not_chosen_for_anti_entropy() -> None:
    n1, n2, n3 = nodes = settled_cluster(3)
    n3.replica.handle_vitals(Vitals(0, 0, 0, ("disk-full",)), n3.now)
    n3.perform_effects()
    run(nodes, 3_000)
    for node in (n1, n2):
        found = table_of(node).find(table_of(n3).local_member.replica)
        assert found is not None
        assert found.health_problems == ("disk-full",)
        assert states(node)["n3"] == "alive"
    opened: list[str] = []

    def observe(send: Send) -> bool:
        message = codec.decode(send.data)
        if isinstance(message, messages.ExchangeOpen):
            opened.append(send.to)
        return False

    run(nodes, 40_000, drops=observe)
    assert opened
    assert n3.address not in opened


def test_operator_can_forget_a_member_that_is_down() -> None:
    n1, n2, n3 = nodes = settled_cluster(3)
    gone = table_of(n3).local_member.replica
    assert not n1.replica.forget(gone, n1.now), "it is present"
    run(nodes[:2], 30_000)
    assert n1.replica.forget(gone, n1.now)
    run(nodes[:2], 3_000)
    assert states(n1) == {"n1": "alive", "n2": "alive"}
    assert states(n2) == {"n1": "alive", "n2": "alive"}
    restarted = n1.crash_and_restart(start=9)
    assert set(states(restarted)) == {"n1", "n2"}, "the change is persisted"


def advance_days(nodes: list[ManualReplica], days: int) -> None:
    for node in nodes:
        node.wall_ms += days * DAY_MS
    run(nodes, 3_000)


@pytest.mark.slow
def test_member_that_stays_down_is_forgotten_and_later_dropped() -> None:
    n1, n2, n3 = nodes = settled_cluster(3, with_tuning(forget_after_ms=2 * DAY_MS))
    gone = table_of(n3).local_member.replica
    run(nodes[:2], 30_000)
    advance_days(nodes[:2], 1)
    assert states(n1)["n3"] == "down"
    advance_days(nodes[:2], 1)
    assert "n3" not in states(n1)
    assert "n3" not in states(n2)
    assert gone in table_of(n1).peers
    advance_days(nodes[:2], 2)
    assert gone not in table_of(n1).peers
    assert gone not in table_of(n1.crash_and_restart(start=9)).peers


@pytest.mark.slow
def test_minority_forgets_members_only_on_operator_request() -> None:
    """The minority may be the side that is partitioned."""
    n1, n2, *_ = nodes = settled_cluster(5, with_tuning(forget_after_ms=2 * DAY_MS))
    run(nodes[:2], 40_000)
    assert sorted(states(n1).values()) == ["alive", "alive", "down", "down", "down"]
    advance_days([n1, n2], 30)
    assert sorted(states(n1).values()) == ["alive", "alive", "down", "down", "down"]
    assert n1.replica.forget(table_of(nodes[2]).local_member.replica, n1.now)


@pytest.mark.slow
def test_members_that_left_do_not_count_against_the_majority() -> None:
    n1, n2, *others = nodes = settled_cluster(5, with_tuning(forget_after_ms=2 * DAY_MS))
    for node in others[:2]:
        node.leave()
    run(nodes, 1_000)
    run([n1, n2], 40_000)
    assert sorted(states(n1).values()) == ["alive", "alive", "down", "left", "left"]
    advance_days([n1, n2], 2)
    assert states(n1) == states(n2) == {"n1": "alive", "n2": "alive"}


@pytest.mark.slow
def test_a_new_node_learns_how_long_a_member_has_been_gone() -> None:
    tuning = with_tuning(forget_after_ms=3 * DAY_MS)
    n1, n2, gone = settled_cluster(3, tuning)
    run([n1, n2], 30_000)
    advance_days([n1, n2], 2)
    new = ManualReplica("n4", seeds=("n1",), start=4, tuning=tuning, wall_ms=n1.now.wall_ms)
    run([n1, n2, new], 6_000)
    assert states(new)["n3"] == "down"
    n1.leave()
    run([n1, n2, new], 1_000)
    assert new.replica.absent_ms(table_of(gone).local_member.replica, new.now) >= 2 * DAY_MS
    advance_days([n2, new], 1)
    assert "n3" not in states(new)


@pytest.mark.slow
def test_an_ephemeral_member_is_forgotten_half_a_minute_after_it_is_down() -> None:
    nodes = settled_cluster(5)
    nodes[4].replica.set_tags((EPHEMERAL_TAG,), nodes[4].now)
    run(nodes, 2_000)
    run(nodes[:3], 25_000)
    assert states(nodes[0])["n5"] == "down"
    run(nodes[:3], 35_000)
    assert states(nodes[0]) == {"n1": "alive", "n2": "alive", "n3": "alive", "n4": "down"}


@pytest.mark.slow
def test_host_reinstalled_under_another_address_replaces_its_earlier_instance() -> None:
    """One advertised its host name, and the other advertises its IP address."""
    nodes = [*settled_cluster(3)[1:], ManualReplica("10.0.0.1", display_name="n1", seeds=("n2",), start=4)]
    run(nodes, 25_000)
    for node in nodes:
        statuses = node.replica.members(node.now)
        replaced = {status.member.peer: status.replaced_by for status in statuses if status.replaced_by}
        assert replaced == {"n1:1": table_of(nodes[-1]).local_member.replica}
    run(nodes, 30_000)
    assert all([status.state for status in node.replica.members(node.now)] == ["alive"] * 3 for node in nodes)


@pytest.mark.slow
def test_frozen_node_suspects_no_peer_and_is_alive_everywhere_within_5_s() -> None:
    nodes = settled_cluster(5)
    frozen, rest = nodes[0], nodes[1:]
    run(rest, 60_000)
    assert {states(node)["n1"] for node in rest} == {"down"}
    frozen.events.clear()
    frozen.ms += 60_000
    frozen.replica.handle_timer(frozen.now)
    frozen.perform_effects()
    run(nodes, 5_000)
    assert not [event for event in frozen.events if event.name in ("member-suspect", "member-down")]
    assert {states(node)["n1"] for node in nodes} == {"alive"}
    assert {len(list(table_of(node).live())) for node in nodes} == {4}


def test_false_claim_about_a_member_is_refuted() -> None:
    n1, n2, n3 = nodes = settled_cluster(3)
    victim = table_of(n3)
    for state in (MemberState.DOWN, MemberState.LEFT, MemberState.FORGOTTEN):
        claim_state = victim.claim.with_state(state)
        forged = messages.MemberNews(
            (), (messages.Claim(victim.local_member.replica, claim_state, table_of(n2).local_member.replica),)
        )
        n1.receive(n2, forged)
        run(nodes, 3_000)
        assert states(n1)["n3"] == states(n2)["n3"] == "alive"
    assert victim.refuted_count == 3
