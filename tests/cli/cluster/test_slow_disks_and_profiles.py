"""Every node reports a member's slow disk and differing profiles, and neither makes a node unhealthy."""

import json
from dataclasses import replace
from io import StringIO
from math import inf
from pathlib import Path

import pytest

from kvgossip.model.member import TAGS_MAX
from kvgossip.runtime.disk import slow_commits
from kvgossip.runtime.node import Node
from kvgossip.runtime.settings import Settings
from kvgossip.runtime.telemetry.log import Log
from tests.api.admin.second_node import QUICK, joined, members_of
from tests.api.server import serving
from tests.cli.commands import successful_output
from tests.waiting import until

SETTINGS = Settings(node="n1", listen="127.0.0.1:0", peer_listen="127.0.0.1:0", tuning=QUICK)


def make_node(settings: Settings, profile: str | None, log: StringIO | None = None) -> Node:
    return Node(settings, log=Log(node=settings.node, cluster="c", stream=log or StringIO()), profile=profile)


@pytest.mark.slow
def test_a_slow_disk_is_shown_everywhere_until_it_recovers(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    log, settings = StringIO(), replace(SETTINGS, data_dir=tmp_path, tag=("rack=a",))
    monkeypatch.setattr(slow_commits, "SLOW_S", inf)
    monkeypatch.setattr(slow_commits, "REPORTED_S", inf)
    with serving(make_node(settings, "lan", log)) as slow, joined(slow) as other:
        assert "slow" not in successful_output(slow, "status")
        monkeypatch.setattr(slow_commits, "SLOW_S", 0.0)  # also for the other node, which has no disk
        assert slow.put("/v1/kv/a", b"1").status == 201
        until(lambda: "warnings" in members_of(other)["n1"] and other.get("/v1/kv/a").status == 200)
        assert "this node has a slow disk" in successful_output(slow, "status")
        assert "n1 has a slow disk" in successful_output(other, "status")
        assert "n1 has a slow disk" in successful_output(other, "check", "--wait", "3m")
        assert [successful_output(at, "members").count("disk-slow") for at in (slow, other)] == [1, 1]
        assert "slow" not in slow.get("/readyz").body.decode()
        seen = members_of(other)["n1"]
        assert (seen["tags"], "disk-slow" in str(seen["troubles"])) == ({"rack": "a"}, False)

        assert slow.put("/v1/cluster/tags", b'{"rack": "b"}').status == 200
        until(lambda: members_of(other)["n1"]["tags"] == {"rack": "b"})
        assert "disk-slow" in successful_output(other, "members")

        monkeypatch.setattr(slow_commits, "SLOW_S", inf)
        monkeypatch.setattr(slow_commits, "REPORTED_S", 0.0)
        until(lambda: "warnings" not in members_of(other)["n1"])
        assert "slow" not in successful_output(slow, "status") + successful_output(other, "status")
        seen = members_of(other)["n1"]
        assert (seen["tags"], seen["profile"]) == ({"rack": "b"}, "lan")
    assert '"level": "warning", "event": "disk-slow"' in log.getvalue()


@pytest.mark.parametrize("profile", ["lan", "wan", None])
def test_check_warns_only_if_known_profiles_differ(profile: str | None) -> None:
    with serving(make_node(SETTINGS, "wan")) as first:
        settings = replace(SETTINGS, node="n2", seeds=(str(first.node.peer_bound),))
        with serving(make_node(settings, profile)):
            text = successful_output(first, "check", "--members", "2", "--wait", "3m")
    assert ("profiles differ" in text) == ("(lan on n2; wan on n1)" in text) == (profile == "lan")


def test_the_reserved_tags_leave_room_for_all_tags_of_the_user() -> None:
    tags = {f"key{number}": "v" for number in range(TAGS_MAX)}
    settings = replace(SETTINGS, tag=tuple(f"{key}=v" for key in tags))
    with serving(make_node(settings, "wan")) as server:
        for chosen, profile in (({}, "wan"), (tags, None), ({"kvgossip.profile": "lan"}, "wan")):
            assert server.put("/v1/cluster/tags", json.dumps(chosen).encode()).status == 200
            member = members_of(server)["n1"]
            assert (member["tags"] == tags, member["profile"]) == (chosen is tags, profile)
