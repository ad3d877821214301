"""A mirror changes existing keys only for a source and prefix that the destination has accepted.

All tests share three single-node clusters, and each has a prefix of its own.
"""

import json
import signal
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, closing
from dataclasses import dataclass
from itertools import count
from pathlib import Path
from random import Random

import pytest
import uvloop

from kvgossip.cli.main import main
from kvgossip.service import mirror_markers
from kvgossip.terminal.exit_code import CommandError, ExitCode
from kvgossip.tools.mirror import replicator, supervisor
from kvgossip.tools.mirror.acceptance import Acceptance, Override, RivalMirrorError
from kvgossip.tools.mirror.cluster import Cluster
from kvgossip.tools.mirror.status import State, Status
from kvgossip.tools.mirror.supervisor import Supervisor
from kvgossip.tools.remote import guards
from tests.api.server import RunningServer, memory_node, serving, url_of
from tests.cli.commands import Captured
from tests.lab.partition.nodes import running_cluster
from tests.security.accounts import token, write_accounts
from tests.suites import cases
from tests.tools.mirror.sites import NO_GC, Mirror, contents, revert_to_0_5_0, write
from tests.waiting import DEADLINE_S, until

Servers = Sequence[RunningServer]
HQ, BRANCH, OTHER = range(3)
_numbers = count()


def step_all(mirrors: Sequence[Mirror]) -> None:
    for mirror in mirrors:
        mirror.step()


@dataclass
class World:
    servers: Servers
    directory: Path
    stack: ExitStack
    root: str

    def put(self, cluster: int, **values: str) -> None:
        """Write keys, in whose names ``_`` stands for ``/``."""
        operations = [{"key": self.root + key.replace("_", "/"), "value": values[key]} for key in values]
        write(self.servers[cluster], *operations)

    def values(self, cluster: int) -> dict[str, str]:
        items = json.loads(self.servers[cluster].get(f"/v1/kv?values&prefix={self.root}").body)["items"]
        return {item["key"].removeprefix(self.root).replace("/", "_"): item["value"] for item in items}

    def markers(self, cluster: int) -> list[dict[str, dict[str, str]]]:
        return json.loads(self.servers[cluster].get(f"/v1/mirrors?prefix={self.root}").body)["mirrors"]

    def once(self, source: int, destination: int, *flags: str, prefixes: Sequence[str] = ("",)) -> int:
        """Run the command. Unless ``flags`` name a state file, it has lost any earlier one."""
        urls = ["--from", url_of(self.servers[source]), "--to", url_of(self.servers[destination])]
        prefix_flags = [f"--prefix={self.root}{prefix}" for prefix in prefixes]
        return main(["mirror", "--once", *urls, *prefix_flags, f"--state-file={self.new_file()}", *flags])

    def start(
        self,
        source: int,
        destination: int,
        prefixes: Sequence[str] = ("",),
        override: Override = Override.NONE,
        state: Path | None = None,
    ) -> Mirror:
        urls = url_of(self.servers[source]), url_of(self.servers[destination])
        mirror = Mirror(
            *urls, [self.root + prefix for prefix in prefixes], state or self.new_file(), override
        )
        self.stack.callback(mirror.close)
        mirror.step_until(lambda: mirror.status.state is State.FOLLOWING)
        return mirror

    def revert(self, path: Path, prefix: str = "", **more_fields: object) -> None:
        """Make the mirror from HQ to BRANCH look as if it had run at nodes of release 0.5.0."""
        revert_to_0_5_0(path, self.servers[HQ], self.servers[BRANCH], self.root + prefix, **more_fields)

    def new_file(self) -> Path:
        return self.directory / f"state-{next(_numbers)}"


@pytest.fixture(scope="module")
def servers() -> Iterator[Servers]:
    with ExitStack() as stack:
        yield [
            stack.enter_context(serving(memory_node(tuning=NO_GC), uvloop.new_event_loop)) for _ in range(3)
        ]


@pytest.fixture
def world(servers: Servers, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[World]:
    monkeypatch.setattr(replicator, "POLL_INTERVAL_S", 0.05)
    monkeypatch.setattr(supervisor, "CHECK_INTERVAL_S", 0)
    with ExitStack() as stack:
        yield World(servers, tmp_path, stack, f"test{next(_numbers)}/")


def test_a_first_run_may_add_keys_but_needs_the_flag_to_overwrite(world: World, capfd: Captured) -> None:
    world.put(HQ, same="1", new="1")
    world.put(BRANCH, same="1")
    world.put(OTHER, same="mine")
    assert world.once(HQ, BRANCH) == ExitCode.OK
    assert world.once(HQ, OTHER) == ExitCode.CONFLICT
    assert "--accept-source" in capfd.readouterr().err
    assert (world.values(OTHER), world.markers(OTHER)) == ({"same": "mine"}, [])
    assert world.once(HQ, OTHER, "--accept-source") == ExitCode.OK
    assert world.values(OTHER) == world.values(BRANCH) == world.values(HQ)


@pytest.mark.slow
def test_a_lost_state_file_is_harmless(world: World) -> None:
    world.put(HQ, a_key="1")
    assert world.once(HQ, BRANCH) == ExitCode.OK
    world.put(HQ, a_key="2")
    world.put(BRANCH, a_local="1")
    assert world.once(HQ, BRANCH, prefixes=["a/"]) == ExitCode.OK
    assert world.values(BRANCH) == {"a_key": "2"}


@pytest.mark.slow
@pytest.mark.parametrize("has_markers", [True, False])
def test_a_state_file_covers_only_its_prefixes_and_its_destination(world: World, has_markers: bool) -> None:
    path = world.new_file()
    state = f"--state-file={path}"
    world.put(HQ, a_key="1")
    world.put(BRANCH, b_own="1")
    world.put(OTHER, a_own="1")
    assert world.once(HQ, BRANCH, state, prefixes=["a/"]) == ExitCode.OK
    if not has_markers:
        destination_id = world.servers[BRANCH].get("/v1/mirrors").json()["cluster_id"]
        world.revert(path, "a/", prefixes=[f"{world.root}a/"], destination_id=destination_id)
    world.put(HQ, a_key="2")
    assert world.once(HQ, BRANCH, state, prefixes=["a/", "b/"]) == ExitCode.CONFLICT
    assert world.once(HQ, BRANCH, state) == ExitCode.CONFLICT
    assert world.once(HQ, OTHER, state, prefixes=["a/"]) == ExitCode.CONFLICT
    assert world.once(HQ, BRANCH, state, prefixes=["a/", "c/"]) == ExitCode.OK
    world.put(HQ, a_key="3")
    assert world.once(HQ, BRANCH, state, prefixes=["a/"]) == ExitCode.OK
    assert (world.values(BRANCH), world.values(OTHER)) == ({"a_key": "3", "b_own": "1"}, {"a_own": "1"})
    assert world.markers(BRANCH)


@pytest.mark.slow
def test_a_state_file_of_0_5_0_covers_what_the_data_shows_to_be_mirrored(world: World) -> None:
    path = world.new_file()
    state = f"--state-file={path}"
    world.put(HQ, a_key="1", b_kept="1", d_same="theirs")
    world.put(BRANCH, d_same="mine")
    assert world.once(HQ, BRANCH, state, prefixes=["a/", "b/"]) == ExitCode.OK
    world.revert(path, "a/")
    world.put(OTHER, a_own="1")
    assert world.once(HQ, OTHER, state, prefixes=["a/"]) == ExitCode.CONFLICT
    world.put(HQ, a_key="2")
    world.put(BRANCH, a_collected="1", b_collected="1", c_own="1")
    assert world.once(HQ, BRANCH, state, prefixes=["a/", "b/", "c/"]) == ExitCode.CONFLICT
    assert world.once(HQ, BRANCH, state, prefixes=["a/", "b/", "d/"]) == ExitCode.CONFLICT
    assert world.once(HQ, BRANCH, state, prefixes=["a/", "b/"]) == ExitCode.OK
    assert world.values(BRANCH) == {"a_key": "2", "b_kept": "1", "c_own": "1", "d_same": "mine"}


@pytest.mark.slow
def test_a_state_file_of_0_5_0_without_proof_of_its_source_permits_no_unexplained_delete(
    world: World,
) -> None:
    path = world.new_file()
    world.put(HQ, key="1")
    assert world.once(HQ, BRANCH, f"--state-file={path}") == ExitCode.OK
    world.revert(path, writers=[], watch_token="")
    world.put(HQ, key="2")
    world.put(BRANCH, unknown="1")
    assert world.once(HQ, BRANCH, f"--state-file={path}") == ExitCode.CONFLICT
    world.put(HQ, unknown="2")
    assert world.once(HQ, BRANCH, f"--state-file={path}") == ExitCode.OK


@pytest.mark.slow
def test_a_reversal_that_only_a_state_file_records_is_honored(world: World) -> None:
    """The destination of the reversal was a node of release 0.5.0, which could store no marker."""
    path = world.new_file()
    state = f"--state-file={path}"
    assert world.once(HQ, BRANCH) == ExitCode.OK
    record = {
        "sessions": ["new"],
        "cluster_id": world.servers[BRANCH].get("/v1/mirrors").json()["cluster_id"],
        "prefixes": [world.root],
        "destination_addresses": [url_of(world.servers[HQ]).removeprefix("http://")],
    }
    path.write_text(json.dumps(record))
    assert world.once(BRANCH, HQ, state) == ExitCode.CONFLICT
    path.write_text(json.dumps(record | {"replaced": [world.markers(BRANCH)[0]["link"]]}))
    assert world.once(BRANCH, HQ, state) == world.once(BRANCH, HQ) == ExitCode.OK
    assert world.once(HQ, BRANCH) == ExitCode.CONFLICT


@pytest.mark.slow
def test_timestamps_reveal_a_swap_that_no_marker_shows(world: World, capfd: Captured) -> None:
    path = world.new_file()
    world.put(HQ, a="1", b="1", c="1")
    assert world.once(HQ, BRANCH, f"--state-file={path}") == ExitCode.OK
    world.revert(path)
    world.put(HQ, a="1")  # one original is now newer than its copy
    assert world.once(BRANCH, HQ) == ExitCode.CONFLICT
    assert "--accept-source" in capfd.readouterr().err
    assert not world.markers(HQ)
    assert world.once(HQ, BRANCH) == ExitCode.OK


@pytest.mark.slow
def test_a_state_file_of_0_5_0_outweighs_the_timestamps(world: World) -> None:
    path = world.new_file()
    world.put(HQ, key="1")
    assert world.once(HQ, BRANCH, f"--state-file={path}") == ExitCode.OK
    world.revert(path)
    until(lambda: world.put(HQ, key="1") or world.once(HQ, BRANCH, "--dry-run") == ExitCode.CONFLICT)
    assert world.once(HQ, BRANCH, f"--state-file={path}") == ExitCode.OK


def test_a_continuous_run_with_the_flag_is_refused(monkeypatch: pytest.MonkeyPatch, capfd: Captured) -> None:
    monkeypatch.setattr(signal, "signal", lambda *_: None)
    for method in ("run_forever", "run_once"):
        monkeypatch.setattr(Supervisor, method, lambda _: None)
    command = ["mirror", "--from=http://127.0.0.1:22001", "--to=http://127.0.0.1:22002", "--prefix=a/"]
    for flags in ([], ["--accept-source"], ["--accept-source", "--once"]):
        is_refused = flags == ["--accept-source"]
        assert main([*command, *flags]) == (ExitCode.USAGE if is_refused else ExitCode.OK)
        assert ("needs --once" in capfd.readouterr().err) == is_refused


@pytest.mark.slow
def test_swaps_loops_and_second_sources_are_refused_even_if_the_data_is_equal(
    world: World, capfd: Captured
) -> None:
    world.put(HQ, a_key="1")
    assert world.once(HQ, BRANCH, prefixes=["a/"]) == world.once(BRANCH, OTHER) == ExitCode.OK
    for source, destination, prefix, reason in (
        (BRANCH, HQ, "a/", "loop"),
        (OTHER, HQ, "", "loop"),
        (OTHER, HQ, "a/nested/", "loop"),
        (HQ, OTHER, "a/", "different cluster"),
    ):
        assert world.once(source, destination, prefixes=[prefix]) == ExitCode.CONFLICT
        error = capfd.readouterr().err
        assert reason in error
        assert "source: " not in error
        assert "--once --accept-source" in error
    assert not world.markers(HQ)
    assert world.once(OTHER, HQ, prefixes=["b/"]) == ExitCode.OK  # no key travels in a circle


@pytest.mark.slow
@pytest.mark.parametrize(
    "pairs",
    [
        [(HQ, BRANCH), (BRANCH, HQ)],
        [(HQ, BRANCH), (BRANCH, OTHER), (OTHER, HQ)],
        [(HQ, BRANCH), (OTHER, BRANCH)],
    ],
    ids=["swap", "loop", "two sources"],
)
def test_mirrors_that_did_not_see_each_other_at_the_start_stop(
    world: World, monkeypatch: pytest.MonkeyPatch, pairs: list[tuple[int, int]]
) -> None:
    with monkeypatch.context() as patch:  # as if no marker had replicated yet
        patch.setattr(Acceptance, "_other_markers", lambda *_: [])
        patch.setattr(Acceptance, "_upstream", lambda *_: ())
        mirrors = [world.start(*pair) for pair in pairs]
    with pytest.raises(RivalMirrorError):
        step_all(mirrors[::-1] * 2)


@pytest.mark.slow
def test_a_mirror_that_loses_a_race_leaves_no_marker(world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    claim = Acceptance.claim

    def claim_after_a_rival(acceptance: Acceptance) -> object:
        monkeypatch.setattr(Acceptance, "claim", claim)
        assert world.once(HQ, BRANCH) == ExitCode.OK
        return claim(acceptance)

    monkeypatch.setattr(Acceptance, "claim", claim_after_a_rival)
    assert world.once(BRANCH, HQ) == ExitCode.CONFLICT
    assert not world.markers(HQ)


@pytest.mark.slow
@pytest.mark.parametrize("successor", [(BRANCH, HQ), (OTHER, BRANCH)], ids=["reversal", "new source"])
def test_a_replaced_mirror_stops_and_a_restart_does_not_bring_it_back(
    world: World, successor: tuple[int, int]
) -> None:
    for winner, loser in ((successor, (HQ, BRANCH)), ((HQ, BRANCH), successor)):
        running = world.start(*loser)
        assert world.once(*winner, "--accept-source") == ExitCode.OK
        with pytest.raises(RivalMirrorError):
            running.step()
        with pytest.raises(RivalMirrorError):
            world.start(*loser)
        world.put(winner[0], key=str(winner))
        assert world.once(*winner) == ExitCode.OK
        assert world.values(winner[1]) == {"key": str(winner)}


@pytest.mark.slow
def test_a_prefix_whose_marker_was_removed_belongs_to_the_destination_again(world: World) -> None:
    state = f"--state-file={world.new_file()}"
    assert world.once(HQ, BRANCH, state) == ExitCode.OK
    target = f"/v1/mirrors?prefix={world.root}&source={world.markers(BRANCH)[0]['link']['source']}"
    assert [world.servers[BRANCH].call("DELETE", target).status for _ in range(2)] == [204, 404]
    world.put(BRANCH, own="1")
    assert world.once(HQ, BRANCH, state) == ExitCode.CONFLICT
    assert world.once(BRANCH, HQ) == ExitCode.OK


@pytest.mark.slow
def test_a_running_mirror_does_not_undo_its_retirement(world: World) -> None:
    mirror = world.start(HQ, BRANCH)
    source = world.markers(BRANCH)[0]["link"]["source"]
    world.servers[BRANCH].call("DELETE", f"/v1/mirrors?prefix={world.root}&source={source}")
    for attempt in (mirror.step, mirror.supervisor.connect):
        with pytest.raises(RivalMirrorError, match="no longer accepts"):
            attempt()
    assert not world.markers(BRANCH)


@pytest.mark.slow
def test_a_node_that_has_not_received_the_marker_does_not_retire_the_mirror(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(supervisor, "find_cut_off", lambda *_, **__: None)
    with running_cluster(2, allow_faults=True, tuning=NO_GC) as cluster:
        first, second = cluster.nodes
        write(first, {"key": "first", "value": "x"})
        until(lambda: second.get("/v1/kv/first").status == 200 and second.get("/readyz").body == b"ok\n")
        assert second.call("POST", "/v1/faults", b'{"drop_to": ["n1"], "drop_from": ["n1"]}').status == 200
        urls = url_of(world.servers[HQ]), url_of(first)
        with closing(Mirror(*urls, [world.root], world.new_file(), Override.NONE)) as mirror:
            mirror.supervisor.destination = Cluster("--to", url_of(second), DEADLINE_S)
            assert not second.get("/v1/mirrors").json()["mirrors"]
            mirror.supervisor.connect().close()


@pytest.mark.parametrize("kind", ["kv", pytest.param("map", marks=pytest.mark.slow)])
def test_a_replaced_mirror_does_not_undo_the_writes_of_its_successor(
    world: World, monkeypatch: pytest.MonkeyPatch, kind: str
) -> None:
    monkeypatch.setattr(supervisor, "CHECK_INTERVAL_S", 3_600)
    key = {"key": f"{world.root}key", "kind": kind} | ({"field": "f"} if kind == "map" else {})
    write(world.servers[HQ], key | {"value": "old"})
    write(world.servers[OTHER], key | {"value": "new"})
    running = world.start(HQ, BRANCH)
    assert world.once(OTHER, BRANCH, "--accept-source") == ExitCode.OK
    expected = contents(world.servers[OTHER], world.root)
    with pytest.raises(RivalMirrorError):
        running.step_until(lambda: contents(world.servers[BRANCH], world.root) != expected)
    assert contents(world.servers[BRANCH], world.root) == expected


@pytest.mark.slow
def test_the_permissions_for_a_dry_run_and_for_replacing_a_wider_prefix(
    world: World, capfd: Captured
) -> None:
    accounts, root = world.directory / "accounts", world.root
    permissions = {"wide": f"write {root}", "narrow": f"write {root}a/", "reader": f"read {root}"}
    write_accounts(accounts, **{name: [token(name), permissions[name]] for name in permissions})
    with serving(memory_node(accounts=accounts), uvloop.new_event_loop) as server:
        world.servers = [world.servers[HQ], server, world.servers[OTHER]]

        def once(source: int, account: str, prefix: str, *flags: str) -> int:
            (path := world.directory / account).write_text(account)
            return world.once(source, BRANCH, f"--to-token-file={path}", *flags, prefixes=[prefix])

        assert once(HQ, "reader", "", "--dry-run") == once(HQ, "wide", "") == ExitCode.OK
        assert once(OTHER, "narrow", "a/", "--accept-source") == ExitCode.FAILURE
        assert "destination: replacing" in capfd.readouterr().err


def test_a_dry_run_lists_the_changes_and_the_refusal_and_writes_nothing(
    world: World, capfd: Captured
) -> None:
    world.put(HQ, added="1", changed="1", same="1")
    world.put(BRANCH, changed="2", deleted="1", same="1")
    clock = world.servers[BRANCH].node.replica.group_commit.committed_clock
    assert world.once(HQ, BRANCH, "--dry-run") == ExitCode.CONFLICT
    output = capfd.readouterr()
    root = world.root
    assert output.out == f"add\t{root}added\nchange\t{root}changed\ndelete\t{root}deleted\n"
    assert "would add 1 key, change 1 and delete 1" in output.err
    assert "--accept-source" in output.err
    assert world.once(HQ, BRANCH, "--dry-run", "--accept-source", "-o", "json") == ExitCode.OK
    assert json.loads(capfd.readouterr().out.splitlines()[0])["action"] == "add"
    assert world.servers[BRANCH].node.replica.group_commit.committed_clock == clock
    assert not list(world.directory.iterdir())


@pytest.mark.slow
def test_a_prefix_needs_a_separator_and_one_without_keys_is_reported(world: World, capfd: Captured) -> None:
    world.put(HQ, a_key="1", b_key="1")
    assert world.once(HQ, BRANCH, prefixes=["a/", "b"]) == ExitCode.USAGE
    assert f"{world.root}b also matches" in capfd.readouterr().err
    assert world.once(HQ, BRANCH, prefixes=["a/", "typo/"]) == ExitCode.OK
    (empty,) = capfd.readouterr().err.splitlines()
    assert f"{world.root}typo/ matches no key" in empty


@pytest.mark.slow
def test_markers_need_the_permission_on_their_prefix_and_stay_out_of_sight(
    tmp_path: Path, capfd: Captured, monkeypatch: pytest.MonkeyPatch
) -> None:
    write_accounts(
        tmp_path / "accounts", admin=[token("admin"), "write", "operate"], a=[token("a"), "write a/"]
    )
    admin, restricted = {"Authorization": "Bearer admin"}, {"Authorization": "Bearer a"}
    monkeypatch.setenv("KVGOSSIP_TOKEN", "admin")
    with serving(memory_node(accounts=tmp_path / "accounts"), uvloop.new_event_loop) as server:

        def put(prefix: str, headers: dict[str, str], body: bytes = b"") -> int:
            body = body or json.dumps({"link": {"prefix": prefix, "source": "s", "id": "i"}}).encode()
            return server.call("PUT", f"/v1/mirrors?prefix={prefix}&source=s", body, headers).status

        def listed(headers: dict[str, str]) -> list[str]:
            markers = json.loads(server.call("GET", "/v1/mirrors", None, headers).body)["mirrors"]
            return [marker["link"]["prefix"] for marker in markers]

        def run(*words: str) -> str:
            assert main([*words, "--url", url_of(server)]) == ExitCode.OK
            return capfd.readouterr().out

        watch = "/v1/kv?watch&wait=0"
        position = json.loads(server.call("GET", watch, None, admin).body)["token"]
        assert put("a/", restricted) == 204
        run("backup", str(tmp_path / "backup"))
        assert (put("b/", restricted), put("b/", admin), put("c/", admin, b"[]")) == (403, 204, 400)
        with monkeypatch.context() as patch:
            patch.setattr(mirror_markers, "TOTAL_BYTES_MAX", 120)
            assert (put("b/", admin), put("c/", admin)) == (204, 400)
        assert server.call("DELETE", "/v1/mirrors?prefix=a/&source=s", None, restricted).status == 204
        assert (listed(admin), listed(restricted)) == (["b/"], [])

        assert not json.loads(server.call("GET", f"{watch}&token={position}", None, admin).body)["events"]
        assert b"mirror" not in server.call("GET", "/v1/keys", None, admin).body
        assert "mirror" not in run("export")
        run("restore", str(tmp_path / "backup"), "--rollback", "--yes")
        assert listed(admin) == ["b/"]


# -- nodes that are cut off


@pytest.mark.slow
@pytest.mark.parametrize("side", ["source", "destination"])
def test_a_mirror_reports_a_node_that_is_cut_off_and_leaves_it(
    world: World, monkeypatch: pytest.MonkeyPatch, capfd: Captured, side: str
) -> None:
    def find_cut_off(client: guards.Client, prefix: str, wait_s: float = 30) -> guards.CutOff | None:
        """Notice the partition at once, and never mistake a slow node for one that is cut off."""
        if client.url == url_of(first) and is_cut:
            return guards.find_cut_off(client, prefix, staleness_s=0, wait_s=0.01)
        return guards.find_cut_off(client, prefix, staleness_s=600, wait_s=DEADLINE_S)

    monkeypatch.setattr(supervisor, "find_cut_off", find_cut_off)
    monkeypatch.setattr(supervisor, "CHECK_INTERVAL_S", 0.05)
    monkeypatch.setattr(supervisor, "SEARCH_INTERVAL_S", 0.1)
    with running_cluster(3, allow_faults=True, tuning=NO_GC) as cluster:
        first, second, _ = cluster.nodes
        is_cut, single = False, url_of(world.servers[HQ])
        write(first, {"key": "first", "value": "x"})
        for node in cluster.nodes:
            until(lambda n=node: n.get("/v1/kv/first").status == 200 and n.get("/readyz").body == b"ok\n")

        def urls(*nodes: RunningServer) -> tuple[str, str]:
            joined = ",".join(map(url_of, nodes))
            return (joined, single) if side == "source" else (single, joined)

        state = world.new_file()
        with closing(Mirror(*urls(first, second), [world.root], state, Override.NONE)) as mirror:
            mirror.step_until(lambda: mirror.status.state is State.FOLLOWING)
            rules = b'{"drop_to": ["n2", "n3"], "drop_from": ["n2", "n3"]}'
            assert first.call("POST", "/v1/faults", rules).status == 200
            is_cut = True
            mirror.step_until(lambda: mirror.status.state is State.DEGRADED)
            assert url_of(first) in mirror.status.problem
            with pytest.raises(CommandError, match="another node"):
                mirror.step_until(lambda: False)

        def once(*nodes: RunningServer) -> str:
            source, destination = urls(*nodes)
            flags = ["--from", source, "--to", destination, f"--prefix={world.root}", f"--state-file={state}"]
            assert main(["mirror", "--once", *flags]) == ExitCode.OK
            return capfd.readouterr().out.splitlines()[-1]

        assert once(first).startswith("degraded")
        assert once(first, second).startswith("following")
        first.call("DELETE", "/v1/faults")  # or the nodes would wait for each other as they stop


def test_the_lag_covers_the_time_since_a_node_was_cut_off() -> None:
    status = Status(complete_at_s=time.monotonic())
    status.set_cut_off(guards.CutOff("n1 is cut off", 3.0))
    assert (status.lag_s or 0) >= 3
    status.set_cut_off(guards.CutOff("n1 is cut off", None))
    assert status.lag_s is None


# -- random histories

PREFIXES = (["a/"], ["b/"], ["a/x/"], ["a/", "b/"], ["a/x/", "a/y/"], [""])
DIRECTORIES = ("a_x", "a_y", "b")


def run_history(world: World, seed: int) -> None:
    """Start, stop and restart mirrors at random, and check every write that no accepted mirror may undo."""
    rng = Random(seed)
    feeds: dict[tuple[int, str], int] = {}
    """The source of each directory of each cluster."""
    expected: list[dict[str, str]] = [{}, {}, {}]
    running: dict[tuple[int, int, tuple[str, ...]], Mirror] = {}
    accepted: list[tuple[int, int, tuple[str, ...]]] = []
    for step in range(8):
        cluster, key = rng.randrange(3), f"{rng.choice(DIRECTORIES)}_{rng.randrange(2)}"
        if rng.random() < 0.7:
            world.put(cluster, **{key: str(step)})
            expected[cluster][key] = str(step)
        source, destination = rng.sample(range(3), 2)
        plan = (source, destination, tuple(rng.choice(PREFIXES)))
        if accepted and rng.random() < 0.3:
            plan = rng.choice(accepted)
        source, destination, prefixes = plan
        if plan in running:
            running.pop(plan).close()
        # Mirrors often share a state file by mistake, and often lose it.
        state = rng.choice([world.directory / f"{seed}-{source}", world.new_file()])
        try:
            running[plan] = world.start(source, destination, prefixes, state=state)
        except CommandError as error:
            if error.code is not ExitCode.CONFLICT or plan in accepted:
                raise
        else:
            accepted.append(plan)
            for directory in DIRECTORIES:
                if f"{directory}/".replace("_", "/").startswith(prefixes):
                    is_new = (destination, directory) not in feeds
                    assert feeds.setdefault((destination, directory), source) == source, (seed, "two sources")
                    own = {
                        key: value for key, value in expected[destination].items() if key[:-2] == directory
                    }
                    assert not is_new or own.items() <= world.values(source).items(), (
                        seed,
                        "a first run lost",
                    )
                    upstream = [source]
                    while (upstream[-1], directory) in feeds and len(upstream) < 3:
                        upstream.append(feeds[upstream[-1], directory])
                    assert destination not in upstream, (seed, "a loop")
        step_all(list(running.values()))
        for cluster, writes in enumerate(expected):
            own = {key: value for key, value in writes.items() if (cluster, key[:-2]) not in feeds}
            assert own.items() <= world.values(cluster).items(), (seed, "a write was lost")


@pytest.mark.slow
@cases("seed", range(3), ci=2)
def test_random_mirrors_lose_no_write_that_no_accepted_mirror_covers(world: World, seed: int) -> None:
    run_history(world, seed)


@pytest.mark.slow
@pytest.mark.parametrize(("guard", "seed"), [("_find_doubt", 0), ("_check_rivals", 1)])
def test_random_histories_notice_a_missing_guard(
    world: World, monkeypatch: pytest.MonkeyPatch, guard: str, seed: int
) -> None:
    monkeypatch.setattr(Acceptance, guard, lambda *_: None)
    monkeypatch.setattr("kvgossip.tools.mirror.acceptance._written_ms", lambda *_: [])  # it also stops swaps
    with pytest.raises(AssertionError, match=r"lost|loop|two sources"):
        run_history(world, seed)
