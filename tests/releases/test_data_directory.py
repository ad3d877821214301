"""The present code opens the data directories of a release: all rows are there, and new writes work."""

from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from hashlib import sha256
from pathlib import Path

import pytest

import kvgossip
from kvgossip.cli.main import main
from kvgossip.lab.local_cluster import NodeProcess
from kvgossip.terminal.exit_code import ExitCode
from tests.faults.calls import Client, call, status
from tests.releases.nodes import GC_INTERVAL_VARIABLE, MixedCluster, check_no_errors, stop
from tests.releases.redis_values import check_redis_databases, check_redis_values, redis_flags
from tests.releases.release import (
    CURRENT,
    FIFTH,
    MIRROR_DESTINATION,
    MIRROR_PREFIX,
    MIRROR_STATE_FILE,
    RELEASES,
    WITH_ROCKSDB,
    Release,
    cases_of,
    unpack,
)
from tests.releases.visible_state import (
    Directory,
    Reading,
    SavedContext,
    VisibleRow,
    check_readings,
    check_rows,
    read_row,
    read_watch,
    take_reading,
    target,
)
from tests.waiting import DEADLINE_S

pytestmark = pytest.mark.slow

DIRECTORIES = [
    pytest.param(
        release,
        name,
        id=f"{release.name}-{name}",
        marks=pytest.mark.nightly if name == "stopped" and release in WITH_ROCKSDB[6:-1] else (),
    )
    for release in RELEASES
    for name in ("stopped", "killed")
]
"""Releases after 0.6.0 add no kind of data, and ``test_stopped_upgrade.py`` opens every directory in CI."""


@pytest.mark.usefixtures("keeps_expired")
@pytest.mark.parametrize(("release", "name"), DIRECTORIES)
def test_directory_of_a_release_opens_with_all_its_data(
    release: Release, data: Path, name: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """After more writes, the directory that was shut down survives a crash, and the other one a shutdown."""
    monkeypatch.setenv(GC_INTERVAL_VARIABLE, "3600000")  # the tombstones are compared too
    contents = release.read_contents()
    directory = contents.directories[name]
    with MixedCluster(contents.cluster, data, data / "secret") as cluster:
        node = cluster.add(name, CURRENT, flags=redis_flags())
        node.wait_ready(DEADLINE_S)
        check_rows(node, directory.rows)
        assert bool(directory.readings) == release.has_types
        check_readings(node, directory.readings)
        if release.has_redis_port:
            check_redis_values(node)
        if release.has_redis_databases:
            check_redis_databases(node)
        assert (status(node)["root"], status(node)["entries"]) == (directory.root, directory.entries)
        known = call(node, "GET", "/gossip/init").json()["members"]
        assert sorted(member["name"] for member in known) == list(directory.members)
        if directory.session is not None:
            check_tokens(node, directory)

        rows = {(row.kind, row.key): row for row in directory.rows}
        for saved in directory.handed:
            rows["mv", saved.key] = write_with_saved_context(node, saved, rows["mv", saved.key])
        for key in ("overwritten", "deleted", "expires soon"):
            rows["kv", key] = overwrite(node, key)
        if release.has_history:
            rows["kv", "history/conflict"] = restore_lost_write(node)
        readings = update_counters_and_collections(node, directory.readings) if release.has_types else []
        root = status(node)["root"]
        check_no_errors([node])
        shut_down = NodeProcess.kill if name == "stopped" else stop
        shut_down(node)
        cluster.start(node, CURRENT)
        node.wait_ready(DEADLINE_S)
        assert status(node)["root"] == root
        check_rows(node, rows.values())
        check_readings(node, readings)


def update_counters_and_collections(node: NodeProcess, readings: Iterable[Reading]) -> list[Reading]:
    """Write to the counters, sets and maps of the release. Returns what the node shows afterwards."""
    client = Client(node)
    for path, total in (
        ("/v1/kv/counter/all?add=1", 112),
        ("/v1/kv/counter/deleted?add=1", 1),
        ("/v1/kv/counter/expired?add=1", 1),
        ("/v1/map/site?field=hits&add=1", 112),
    ):
        assert int(client.call("POST", path).body) == total, path
    for name, members in (("team", ["ada", "eve", "new"]), ("deleted", ["new"]), ("expired", ["new"])):
        assert client.call("POST", f"/v1/set/{name}", b'{"add": ["new"], "remove": ["bob"]}').status == 200
        assert client.call("GET", f"/v1/set/{name}").json()["members"] == members, name
    assert client.call("POST", "/v1/map/expires?ttl=never").status == 204
    assert take_reading(client, "/v1/map/expires?field=user").expires_ms is None
    after = [take_reading(client, reading.target) for reading in readings]
    client.close()
    return after


def restore_lost_write(node: NodeProcess) -> VisibleRow:
    """Revert to a version that the release recorded. Its policy must record the revert, too."""
    client = Client(node)
    (lost,) = client.call("GET", "/v1/history/kv/history/conflict?conflicts").json()["versions"]
    assert client.call("POST", f"/v1/revert/kv/history/conflict?to={lost['version']}").status == 200
    versions = client.call("GET", "/v1/history/kv/history/conflict").json()["versions"]
    assert [version["value"] for version in versions] == ["lost", "won", "lost"]
    assert versions[0]["source"] == "write"
    row = read_row(client, "kv", "history/conflict")
    client.close()
    return row


def check_tokens(node: NodeProcess, directory: Directory) -> None:
    """Assert that a session token and a watch token issued by the release still work."""
    assert directory.session
    assert directory.watch_token
    client = Client(node)
    response = client.call("GET", target("kv", "many/0"), headers={"Kv-Session": directory.session})
    assert (response.status, response.body) == (200, b"0")
    events, token = read_watch(client, directory.watch_token)
    reasons = [event["reason"] for event in events if event["event"] == "reset"]
    assert reasons in (
        [],
        ["expired values have been garbage-collected since"],
    )  # values expire soon after the release
    client.put("watched", "now")
    events, _ = read_watch(client, token)
    assert [event["key"] for event in events if event["event"] == "put"] == ["watched"]
    assert client.call("DELETE", target("kv", "watched")).status == 204
    client.close()


def write_with_saved_context(node: NodeProcess, saved: SavedContext, before: VisibleRow) -> VisibleRow:
    """Write with a context of the release. Values that its client had not seen must stay beside it."""
    client = Client(node)
    response = client.call("PUT", target("mv", saved.key), b"new", {"Kv-Context": saved.context})
    assert response.status in (201, 204), f"{saved.key!r}: {response}"
    after = read_row(client, "mv", saved.key)
    client.close()
    unseen = {value.dot for value in before.values} - set(saved.dots)
    assert {value.dot for value in after.values} == unseen | {response.headers["kv-dot"]}, saved.key
    return after


def overwrite(node: NodeProcess, key: str) -> VisibleRow:
    client = Client(node)
    assert client.call("PUT", target("kv", key), b"new").status in (201, 204)
    assert client.call("GET", target("kv", key)).body == b"new"
    row = read_row(client, "kv", key)
    client.close()
    return row


# -- the state file and the marker of a mirror


def default_name(destination):
    """Return the name that release 0.5.0 gives the state file if there is no ``--state-file``."""
    digest = sha256(f'[["{destination.api}"],["{MIRROR_PREFIX}"]]'.encode()).hexdigest()
    return f"mirror-{digest[:16]}.json"


def mirror(source, destination, *flags):
    return main(
        ["mirror", "--once", "--prefix", MIRROR_PREFIX, "--from", source.url, "--to", destination.url, *flags]
    )


def mirrored(node):
    with kvgossip.Client(node.url) as kv:
        return {key.removeprefix(MIRROR_PREFIX): kv.get_entry(key).body for key in kv.list(MIRROR_PREFIX)}


@contextmanager
def mirrored_pair(old: Release, directory: Path) -> Iterator[tuple[NodeProcess, NodeProcess]]:
    """Run the source and the destination of a release's mirror with the current code.

    Since the mirror ran, the source has changed one key, and deleted another and collected its tombstone.
    """
    unpack(old.data, directory)
    with (
        MixedCluster(old.read_contents().cluster, directory, directory / "secret") as sources,
        MixedCluster(MIRROR_DESTINATION, directory, directory / "secret") as destinations,
    ):
        source, destination = sources.add("stopped", CURRENT), destinations.add(MIRROR_DESTINATION, CURRENT)
        for node in (source, destination):
            node.wait_ready(DEADLINE_S)
        yield source, destination


def test_a_mirror_resumes_from_the_state_file_of_0_5_0(tmp_path, monkeypatch, capfd):
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))
    with mirrored_pair(FIFTH, tmp_path) as (source, destination):
        # Only the state file proves that the destination's keys came from this source.
        assert mirror(source, destination, "--state-file", str(tmp_path / "absent")) == ExitCode.CONFLICT
        assert f"{MIRROR_PREFIX}changed" in capfd.readouterr().err
        assert mirrored(destination) == dict.fromkeys(("kept", "changed", "deleted"), b"mirrored")

        (tmp_path / "kvgossip").mkdir()
        (tmp_path / MIRROR_STATE_FILE).rename(tmp_path / "kvgossip" / default_name(destination))
        assert mirror(source, destination) == ExitCode.OK
        assert mirrored(destination) == {"kept": b"mirrored", "changed": b"later"}


@pytest.mark.parametrize("old", cases_of(item for item in RELEASES if item.has_mirror_markers))
def test_a_mirror_honors_the_marker_and_the_state_file_of_a_release(old, tmp_path, capfd):
    with mirrored_pair(old, tmp_path) as (source, destination):
        (marker,) = call(destination, "GET", "/v1/mirrors").json()["mirrors"]
        source_id = call(source, "GET", "/v1/mirrors").json()["cluster_id"]
        assert (marker["link"]["prefix"], marker["link"]["source"]) == (MIRROR_PREFIX, source_id)
        saved, lost = (("--state-file", str(tmp_path / name)) for name in (MIRROR_STATE_FILE, "absent"))

        for state_file, reason in ((saved, "that the state file records"), (lost, "close a loop")):
            assert mirror(destination, source, *state_file) == ExitCode.CONFLICT
            assert reason in capfd.readouterr().err
        assert mirrored(source) == {"kept": b"mirrored", "changed": b"later"}
        assert mirrored(destination) == dict.fromkeys(("kept", "changed", "deleted"), b"mirrored")

        # Only the marker proves that the destination's keys came from this source.
        assert mirror(source, destination, *lost) == ExitCode.OK
        assert mirrored(destination) == {"kept": b"mirrored", "changed": b"later"}
        assert call(source, "DELETE", f"/v1/kv/{MIRROR_PREFIX}changed").status == 204
        assert mirror(source, destination, *saved) == ExitCode.OK
        assert mirrored(destination) == {"kept": b"mirrored"}
        assert call(destination, "GET", "/v1/mirrors").json()["mirrors"] == [marker]
