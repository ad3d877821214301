"""``/metrics`` reports the health of every member, and tells members apart by their replica IDs."""

from dataclasses import replace

import pytest
from prometheus_client.parser import text_string_to_metric_families

from kvgossip.model.ids import ReplicaId
from tests.api.server import memory_node, serving


def test_members_with_one_name_and_address_have_their_own_series(monkeypatch: pytest.MonkeyPatch) -> None:
    with serving(memory_node()) as server:
        replica = server.node.replica
        (local,) = replica.members(server.node.now())
        other = replace(local, is_self=False)
        others = [
            replace(other, state="alive"),
            replace(other, state="suspect"),
            replace(other, state="down"),
            replace(other, state="left", is_stopped=True),
            replace(other, state="left"),
            replace(other, state="down", replaced_by=ReplicaId(1)),
        ]
        members = [
            replace(
                status,
                member=replace(local.member, replica=ReplicaId(number), health_problems=("disk-full",)),
            )
            for number, status in enumerate(others, start=1)
        ]
        monkeypatch.setattr(type(replica), "members", lambda *_: [local, *members])
        text = server.get("/metrics").body.decode()
    samples = [sample for family in text_string_to_metric_families(text) for sample in family.samples]
    assert len({(sample.name, *sample.labels.items()) for sample in samples}) == len(samples)

    def by_replica(name: str) -> dict[int, float]:
        return {int(each.labels["replica_id"], 16): each.value for each in samples if each.name == name}

    assert by_replica("kvgossip_node_info") == {local.member.replica: 1}
    assert by_replica("kvgossip_member_up") == {local.member.replica: 1, 1: 1, 2: 1, 3: 0, 4: 0}
    assert by_replica("kvgossip_member_trouble") == {1: 1, 2: 1}
