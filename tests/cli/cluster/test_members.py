"""``members``, ``events``, ``rtt``, ``forget`` and ``leave``: the cluster on the command line."""

import json
import re
import signal
from collections.abc import Iterator
from dataclasses import replace

import pytest

from kvgossip.cli.cluster import members as members_command
from kvgossip.cli.cluster import status_format
from kvgossip.cli.cluster.status_format import health, short_health, short_last_heard
from kvgossip.cli.main import main
from kvgossip.config import Tuning
from kvgossip.lab.local_cluster import free_addresses
from kvgossip.model.ids import Address, ReplicaId
from kvgossip.model.member import MemberClaim, MemberState
from kvgossip.runtime.streams.member_feed import EndReason
from kvgossip.terminal.exit_code import ExitCode
from kvgossip.wire.messages import MemberRecord
from tests.api.admin.second_node import QUICK, joined, members_of
from tests.api.server import RunningServer, memory_node, serving, url_of
from tests.cli.commands import Captured
from tests.cli.node_processes import ready_url
from tests.cli.processes import command, read_until, signal_and_wait
from tests.waiting import DEADLINE_S, until


@pytest.fixture
def n1(monkeypatch: pytest.MonkeyPatch) -> Iterator[RunningServer]:
    """The node that commands talk to."""
    with serving(memory_node("n1", tuning=QUICK)) as server:
        monkeypatch.setenv("KVGOSSIP_URL", url_of(server))
        yield server


def columns(text: str) -> list[dict[str, str]]:
    """The rows of a table by its header; columns are two spaces apart."""
    header, *rows = text.splitlines()
    starts = [found.start() for found in re.finditer(r"(?:^|(?<=  ))\S", header)]
    return [
        {
            header[start:end].strip(): row[start:end].strip()
            for start, end in zip(starts, [*starts[1:], None], strict=True)
        }
        for row in rows
    ]


def test_members_have_their_zone_tags_health_and_round_trip(n1: RunningServer, capfd: Captured) -> None:
    with joined(n1, zone="east", tag=("rack=a", "disk=ssd")):
        until(lambda: members_of(n1)["n2"]["round_trip_ms"] is not None)
        assert main(["members", "--wide"]) == ExitCode.OK
    local_row, other = columns(capfd.readouterr().out)
    assert [local_row[name] for name in ("NODE", "LAST SEEN", "ZONE", "TAGS")] == ["n1", "self", "–", "–"]
    assert (other["NODE"], other["STATE"], other["HEALTH"], other["ZONE"]) == ("n2", "alive", "ok", "east")
    assert other["TAGS"] == "disk=ssd,rack=a"
    assert re.fullmatch(r"\d+ ms", other["ROUND TRIP"])
    assert re.fullmatch(r"\d+\.\d+", other["PHI"])
    assert (other["GENERATION"], other["INCARNATION"]) == ("1", "0")


@pytest.mark.parametrize(
    ("is_self", "peer", "api", "expected"),
    [
        (False, "n2:7701", "127.0.0.1:7712", "127.0.0.1:7712 (loopback only)"),
        (True, "n2:7701", "127.0.0.1:7700", "127.0.0.1:7700"),
        (False, "127.0.0.1:7711", "127.0.0.1:7710", "127.0.0.1:7710"),
        (False, "n2:7701", "n2:7700", "n2:7700"),
    ],
)
def test_loopback_api_address_of_a_remote_member_is_marked(
    is_self: bool, peer: str, api: str, expected: str
) -> None:
    assert status_format.api_address({"is_self": is_self, "peer": peer, "api": api}) == expected


def test_default_members_table_has_only_the_main_columns(n1: RunningServer, capfd: Captured) -> None:
    with joined(n1, zone="east") as n2:
        assert main(["members"]) == ExitCode.OK
        api = members_of(n2)["n2"]["api"]
    local_row, other = columns(capfd.readouterr().out)
    assert (local_row["NODE"], local_row["LAST SEEN"], local_row["HEALTH"]) == ("n1", "self", "ok")
    assert list(other) == ["NODE", "STATE", "LAST SEEN", "ZONE", "API", "HEALTH"]
    assert (other["ZONE"], other["API"]) == ("east", api)


@pytest.mark.parametrize(
    ("heard_ms_ago", "expected"),
    [(None, "never"), (999, "999 ms ago"), (9_999, "9 s ago"), (86_400_000, "24 h ago")],
)
def test_last_heard_is_rounded_to_a_readable_unit(heard_ms_ago: int | None, expected: str) -> None:
    assert short_last_heard({"is_self": False, "heard_ms_ago": heard_ms_ago}) == expected


def test_short_health_omits_the_prefix() -> None:
    member = {"state": "alive", "troubles": ["disk-full", "clock-wrong"]}
    assert short_health(member) == "disk-full, clock-wrong"
    assert health(member) == "cannot serve: disk-full, clock-wrong"


def test_rtt_has_a_row_for_each_other_member(n1: RunningServer, capfd: Captured) -> None:
    assert main(["rtt", "-o", "plain"]) == ExitCode.OK
    assert capfd.readouterr().out == ""
    with joined(n1):
        until(lambda: members_of(n1)["n2"]["round_trip_ms"] is not None)
        assert main(["rtt"]) == ExitCode.OK
        (row,) = columns(capfd.readouterr().out)
        assert main(["rtt", "-o", "json"]) == ExitCode.OK
        (member,) = json.loads(capfd.readouterr().out)["members"]
    assert (row["NODE"], row["STATE"]) == ("n2", "alive")
    assert re.fullmatch(r"\d+ ms", row["PROBE"])
    assert re.fullmatch(r"[\d.]+ ms", row["LINK"])
    assert 0 < member["link_round_trip_ms"] < 1_000


def test_forget_accepts_only_members_that_are_gone(n1: RunningServer, capfd: Captured) -> None:
    with joined(n1):
        assert main(["forget", "n2"]) == ExitCode.CONFLICT
        assert "is down" in capfd.readouterr().err
    until(lambda: members_of(n1)["n2"]["state"] == "left")
    assert main(["forget", "n2"]) == ExitCode.OK
    assert capfd.readouterr().out.startswith("forgotten: n2, replica ")
    assert main(["forget", "n2"]) == ExitCode.NOT_FOUND
    assert main(["forget", "a/b c"]) == ExitCode.NOT_FOUND, "whatever its name is"


def inject_members(server: RunningServer, *members: tuple[str, MemberState]) -> None:
    """Add members in the given states, as if a peer had gossiped them."""
    table = server.node.replica.peers.membership.table
    for number, ((name, state), address) in enumerate(
        zip(members, free_addresses(len(members)), strict=True), 1
    ):
        peer = table.local_member.peer if name == table.local_member.name else Address(address)
        member = replace(table.local_member, replica=ReplicaId(number), name=name, peer=peer)
        record = MemberRecord(member, MemberClaim(member.generation, 0, state))
        server.loop.call_soon_threadsafe(table.merge_record, record, 0)
    until(lambda: len(table.peers) == len(members))


def test_status_lists_down_members_and_forget_all_down_restores_the_majority(
    n1: RunningServer, capfd: Captured
) -> None:
    inject_members(n1, ("alpha", MemberState.DOWN), ("beta", MemberState.DOWN), ("gamma", MemberState.LEFT))
    assert main(["status"]) == ExitCode.OK
    out = capfd.readouterr().out
    assert re.search(r"members: +1 of 3 alive \(alpha, beta down\)\n", out)
    assert re.search(r"warning: +automatic removal.*blocked.*forget\s+--all-down", out, re.DOTALL)
    assert main(["forget", "--all-down"]) == ExitCode.OK
    out, err = capfd.readouterr()
    assert re.findall(r"forgotten: (\w+)", out) == ["alpha", "beta"]
    assert "restarting: gamma" in err
    assert set(members_of(n1)) == {"n1", "gamma"}
    assert main(["forget", "--all-down"]) == main(["status"]) == ExitCode.OK
    out = capfd.readouterr().out
    assert re.search(r"^no member is down\n.*members: +1 of 1 alive\n", out, re.DOTALL)
    assert "warning:" not in out


def test_forget_names_the_members_that_it_could_not_forget_yet(capfd: Captured) -> None:
    with serving(memory_node(tuning=Tuning(suspicion_mult=60))) as node:
        url = url_of(node)
        inject_members(node, ("alpha", MemberState.LEFT), ("alpha", MemberState.SUSPECT))
        assert main(["forget", "alpha", "--url", url]) == ExitCode.OK
        assert "alpha is suspect" in capfd.readouterr().err
        assert main(["forget", "--all-down", "--url", url]) == ExitCode.OK
        assert "down: alpha" in capfd.readouterr().err


def test_a_replaced_member_is_shown_as_an_earlier_instance(n1: RunningServer, capfd: Captured) -> None:
    inject_members(n1, ("n1", MemberState.DOWN))
    assert main(["members"]) == main(["status"]) == ExitCode.OK
    out = capfd.readouterr().out
    assert re.search(r"n1 +down .* earlier instance\n", out)
    assert "1 of 1 alive (an earlier" in out


@pytest.mark.slow
@pytest.mark.parametrize("output", ["plain", "json", "table"])
def test_events_prints_one_line_per_event_until_the_node_stops(output: str) -> None:
    with (
        serving(memory_node("n1", tuning=QUICK)) as n1,
        command("events", "-o", output, "--url", url_of(n1)) as events,
    ):
        until(lambda: bool(n1.node.member_feed._subscriptions))
        with joined(n1) as n2:
            replica = str(members_of(n2)["n2"]["replica"])
        line = read_until(events, "leave")
        n1.node._require_engine()._loop.call_soon_threadsafe(n1.node.member_feed.close)
        assert events.wait(DEADLINE_S) == ExitCode.UNREACHABLE
        assert events.stderr is not None
        assert "stopping" in events.stderr.read()
    if output == "json":
        event = json.loads(line)
        assert (event["kind"], event["name"], event["replica"]) == ("leave", "n2", replica)
    elif output == "plain":
        kind, name, _, printed_replica, health = line.rstrip("\n").split("\t")
        assert (kind, name, printed_replica, health) == ("leave", "n2", replica, "–")
    else:
        assert re.match(r"\d\d:\d\d:\d\d  leave    n2  127\.0\.0\.1:\d+  [0-9a-f]{16}  ", line)


@pytest.mark.slow
def test_events_exits_when_the_observe_permission_is_revoked() -> None:
    with serving(memory_node()) as server, command("events", "--url", url_of(server)) as events:
        until(lambda: bool(server.node.member_feed._subscriptions))
        (listener,) = server.node.member_feed._subscriptions
        server.node._require_engine()._loop.call_soon_threadsafe(listener.end, EndReason.FORBIDDEN)
        assert events.wait(DEADLINE_S) == ExitCode.FAILURE
        assert events.stderr is not None
        assert "observe permission" in events.stderr.read()


@pytest.mark.slow
def test_members_watch_reprints_on_changes_until_interrupted() -> None:
    with (
        serving(memory_node("n1", tuning=QUICK)) as n1,
        command("members", "--watch", "-o", "plain", "--url", url_of(n1)) as watching,
    ):
        assert read_until(watching, "n1").split("\t")[1] == "alive"
        with joined(n1):
            assert read_until(watching, "n2").split("\t")[1] == "alive"
        assert read_until(watching, "left").split("\t")[0] == "n2"
        assert signal_and_wait(watching, signal.SIGINT) == ExitCode.INTERRUPTED
        assert watching.stdout is not None
        assert watching.stdout.read() == "", "nothing has changed since"


@pytest.mark.slow
def test_leave_makes_the_node_leave_and_exit(capfd: Captured) -> None:
    [peer] = free_addresses(1)
    arguments = ("serve", "--listen", "127.0.0.1:0", "--node")
    with (
        command(*arguments, "n1", "--peer-listen", peer, "--tag", "a=b", "--zone", "z") as first,
        command(*arguments, "n2", "--peer-listen", free_addresses(1)[0], "--seeds", peer) as second,
    ):
        n1, n2 = ready_url(first), ready_url(second)
        until(lambda: member_summary(n2, capfd, "n1") == ["alive", "z", {"a": "b"}])
        until(lambda: member_summary(n1, capfd, "n2") == ["alive", "", {}])
        assert main(["leave", "--url", n2]) == ExitCode.OK
        assert capfd.readouterr() == ("n2 is leaving\n", "")
        assert second.wait(DEADLINE_S) == 0
        until(lambda: member_summary(n1, capfd, "n2")[0] == "left")
        assert main(["leave", "--url", n2]) == ExitCode.UNREACHABLE
        assert main(["leave", "--url", n1]) == ExitCode.OK
        assert "in memory" in capfd.readouterr().err


@pytest.mark.slow
def test_leave_prints_how_many_writes_a_paused_peer_has_not_confirmed_and_exits_7(capfd: Captured) -> None:
    [peer] = free_addresses(1)
    arguments = ("serve", "--listen", "127.0.0.1:0", "--node")
    with (
        command(*arguments, "n1", "--peer-listen", peer) as first,
        command(*arguments, "n2", "--peer-listen", free_addresses(1)[0], "--seeds", peer) as second,
    ):
        _, n2 = ready_url(first), ready_url(second)
        until(lambda: member_summary(n2, capfd, "n1") == ["alive", "", {}])
        first.send_signal(signal.SIGSTOP)
        try:
            for key in "abc":
                assert main(["set", "--url", n2, key, "1"]) == ExitCode.OK
            capfd.readouterr()
            assert main(["leave", "--url", n2]) == ExitCode.UNDER_REPLICATED
        finally:
            first.send_signal(signal.SIGCONT)
        out, err = capfd.readouterr()
        assert "3 unreplicated writes" in out
        assert "are lost" in err
        assert second.wait(DEADLINE_S) == 0


def member_summary(url: str, capfd: Captured, name: str) -> list[object]:
    capfd.readouterr()
    assert main(["members", "-o", "json", "--url", url]) == ExitCode.OK
    members = json.loads(capfd.readouterr().out)["members"]
    found = [[m["state"], m["zone"], m["tags"]] for m in members if m["name"] == name]
    return found[0] if found else [None]


def test_members_with_one_name_and_address_show_their_replica_ids(n1: RunningServer) -> None:
    (local,) = n1.get("/v1/cluster/members").json()["members"]
    members = [local, {**local, "replica": "twin"}, {**local, "api": "elsewhere:7700"}]
    _, rows = members_command._table({"members": members}, is_wide=False)
    assert [row[0] for row in rows] == [f"n1 ({local['replica']})", "n1 (twin)", "n1"]
