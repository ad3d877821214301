"""Tests membership on real nodes: rejoining, discovery through seeds, and rejection."""

from contextlib import AsyncExitStack
from pathlib import Path

import pytest

from kvgossip.config import Tuning
from kvgossip.lab.local_cluster import free_addresses
from kvgossip.model.ids import format_id
from kvgossip.replica.interface.effects import MemberEvent
from kvgossip.runtime.settings import SettingsError
from kvgossip.runtime.streams.member_feed import MemberEventKind
from kvgossip.runtime.telemetry import resource_usage
from tests.runtime.nodes import LoopbackNode, pair_on_disk, start_node, start_nodes, states
from tests.waiting import until_async

HOUR_MS = 3_600_000
NO_PERIODIC_ROUNDS = Tuning(
    probe_interval_ms=HOUR_MS,
    digest_interval_ms=HOUR_MS,
    exchange_interval_ms=HOUR_MS,
    seed_interval_ms=HOUR_MS,
)


def health_problems_of_n2(node: LoopbackNode) -> tuple[str, ...]:
    (member,) = (s.member for s in node.replica.members(node.now()) if s.member.name == "n2")
    return member.health_problems


def all_alive(*nodes: LoopbackNode) -> bool:
    """Return True if all ``nodes`` see exactly each other as alive, at their current addresses."""
    expected = {(node.settings.node, node.peer) for node in nodes}
    return all(
        {(s.member.name, s.member.peer) for s in node.replica.members(node.now()) if s.state == "alive"}
        == expected
        for node in nodes
    )


@pytest.mark.slow
@pytest.mark.parametrize("leaves", [True, False], ids=["after a leave", "after a crash"])
async def test_node_restarted_at_a_new_address_rejoins_without_a_periodic_round(
    stack: AsyncExitStack, tmp_path: Path, leaves: bool
) -> None:
    first = await start_node(stack, "n1", tuning=NO_PERIODIC_ROUNDS)
    second = await start_node(stack, "n2", seeds=(first.peer,), tuning=NO_PERIODIC_ROUNDS)
    third = LoopbackNode("n3", seeds=(first.peer,), data_dir=tmp_path / "data", tuning=NO_PERIODIC_ROUNDS)
    await third.start()
    await until_async(lambda: all_alive(first, second, third))
    old_address, replica = third.peer, third.replica.status().replica
    third._is_stopping = not leaves  # then it announces nothing
    await third.stop()
    [new_address] = free_addresses(1)
    restarted = LoopbackNode(
        "n3",
        data_dir=tmp_path / "data",
        peer_listen=new_address,
        tuning=NO_PERIODIC_ROUNDS,
    )  # and no seeds: its member table is enough
    await start_nodes(stack, restarted)
    assert restarted.peer != old_address
    await until_async(lambda: all_alive(first, second, restarted))
    assert restarted.replica.status().replica == replica
    assert "copy-found" not in restarted.logged()


async def test_node_joins_if_any_of_its_seeds_is_up(stack: AsyncExitStack) -> None:
    first = await start_node(stack, "n1")
    port = first.peer.rpartition(":")[2]
    seeds = (*free_addresses(1), "no-such-host.invalid:7701", f"localhost:{port}")
    second = await start_node(stack, "n2", seeds=seeds)
    await until_async(lambda: all_alive(first, second))


@pytest.mark.slow
async def test_node_of_another_cluster_is_rejected_and_both_sides_log_why(stack: AsyncExitStack) -> None:
    blue = await start_node(stack, "n1", cluster="blue")
    green = await start_node(stack, "n2", cluster="green", seeds=(blue.peer,))
    for node in (blue, green):
        await until_async(lambda node=node: "peer-refused" in node.lines.getvalue())  # type: ignore[misc]
        message = next(line for line in node.lines.getvalue().splitlines() if "peer-refused" in line)
        assert "'blue'" in message
        assert "'green'" in message
        assert set(states(node)) == {node.settings.node}


@pytest.mark.slow
async def test_running_copy_of_a_data_directory_is_detected_and_logged(
    stack: AsyncExitStack, tmp_path: Path
) -> None:
    first, second = await pair_on_disk(stack, tmp_path / "data")
    await second.stop()
    (tmp_path / "copy").mkdir()
    for file in (tmp_path / "data").iterdir():
        if file.is_file():
            (tmp_path / "copy" / file.name).write_bytes(file.read_bytes())
    second = await start_node(stack, "n2", seeds=(first.peer,), data_dir=tmp_path / "data")
    await until_async(lambda: all_alive(first, second))
    copy = await start_node(stack, "n2b", seeds=(first.peer,), data_dir=tmp_path / "copy")
    await until_async(lambda: all_alive(first, second, copy))
    replicas = {node.replica.status().replica for node in (first, second, copy)}
    assert len(replicas) == 3
    await until_async(lambda: any("copy-found" in node.lines.getvalue() for node in (second, copy)))
    await until_async(lambda: "peer-was-copy" in first.lines.getvalue())


async def test_hooks_are_called_and_one_that_raises_does_no_harm(stack: AsyncExitStack) -> None:
    first = LoopbackNode("n1")
    seen: list[str] = []

    def fail(event: MemberEvent) -> None:
        raise ZeroDivisionError

    first.on_member(MemberEventKind.JOIN, fail)
    for kind in MemberEventKind:
        first.on_member(kind, lambda event, kind=kind: seen.append(kind))  # type: ignore[misc]
    await start_nodes(stack, first)
    second = LoopbackNode("n2", seeds=(first.peer,))
    await second.start()
    await until_async(lambda: "alive" in seen)
    second.set_tags((("role", "canary"),))
    await until_async(lambda: "change" in seen)
    replica = second.replica.status().replica
    await second.stop()
    await until_async(lambda: "leave" in seen)
    assert first.forget(replica)
    assert not first.forget(replica), "it is forgotten"
    await until_async(lambda: "forget" in seen)
    assert list(dict.fromkeys(seen)) == ["join", "alive", "change", "leave", "forget"]
    assert first.counters()["internal_errors"] == 0
    assert format_id(replica) not in str(first.replica.members(first.now()))
    assert "member-hook-failed" in first.logged()


async def test_stall_and_shutdown_are_gossiped_to_peers(
    stack: AsyncExitStack, monkeypatch: pytest.MonkeyPatch
) -> None:
    first = await start_node(stack, "n1")
    second = LoopbackNode("n2", seeds=(first.peer,))
    await second.start()
    await until_async(lambda: all_alive(first, second))
    stalls = 0  # counted here: on a busy machine the loop may stall by itself
    second.resource_meter = resource_usage.ResourceMeter(None, lambda: stalls)
    second._require_engine().handle_vitals(second.resource_meter.read())
    await until_async(lambda: health_problems_of_n2(first) == ())
    # hooks run one iteration after the table update
    await until_async(lambda: not first._require_engine()._is_pump_scheduled)
    reported: list[tuple[str, ...]] = []
    first.on_member(MemberEventKind.CHANGE, lambda event: reported.append(event.member.health_problems))
    stalls = 1
    second._require_engine().handle_vitals(second.resource_meter.read())
    await until_async(lambda: reported == [("loop-stalled",)])
    monkeypatch.setattr(resource_usage, "STALL_REPORTED_S", 0.0)
    second._require_engine().handle_vitals(second.resource_meter.read())
    await until_async(lambda: reported == [("loop-stalled",), ()])
    await second.stop()
    await until_async(lambda: states(first)["n2"] == "left")


def test_peer_selection_uses_system_randomness() -> None:
    """``SystemRandom`` has no state from which future choices could be predicted."""
    node = LoopbackNode("n1")
    with pytest.raises(NotImplementedError):
        node._rng.getstate()
    node.log.close()


async def test_oversized_member_record_prevents_startup() -> None:
    tags = tuple(f"{index}={'字' * 64}" for index in range(16))
    node = LoopbackNode("n1", tag=tags)
    with pytest.raises(SettingsError, match="shorten the tags"):
        await node.start()
    node.log.close()
