"""Data stays in its cluster, by the name and by what nodes remember of each other."""

import errno
import json
import os
import signal
from contextlib import ExitStack
from pathlib import Path
from subprocess import Popen
from urllib.request import Request, urlopen

import pytest

from kvgossip.cli.local_cluster import free_addresses
from kvgossip.cli.main import main
from kvgossip.cli.terminal.exit_code import ExitCode
from kvgossip.store.rocks import directory as rocks_directory
from kvgossip.store.rocks.files import LOST_LOG
from tests.cli.processes import command, end, read_until
from tests.faults.calls import until

pytestmark = pytest.mark.long

ANY = "127.0.0.1:0"


def test_a_directory_of_another_cluster_is_refused_until_it_is_renamed(
    tmp_path: Path, capfd: pytest.CaptureFixture[str]
) -> None:
    arguments = ("serve", "--listen", ANY, "--peer-listen", ANY, "--data-dir", tmp_path / "data")
    with command(*arguments, "--cluster", "staging") as process:
        url = url_of(process)
        assert main(["put", "k", "--value", "kept", "--url", url]) == ExitCode.OK
        assert end(process, signal.SIGTERM) == 0
    with command(*arguments, "--cluster", "prod") as process:
        _, err = process.communicate(timeout=60)
        assert process.returncode == ExitCode.FAILURE
        (line,) = [line for line in err.splitlines() if line.startswith("kvgossip:")]
        assert "'staging'" in line
        assert "'prod'" in line
        assert "kvgossip rename prod" in line
    assert main(["rename", "prod", "--data-dir", str(tmp_path / "data")]) == ExitCode.OK
    with command(*arguments, "--cluster", "prod") as process:
        url = url_of(process)
        capfd.readouterr()
        assert main(["get", "k", "--url", url]) == ExitCode.OK
        assert capfd.readouterr().out == "kept"


def test_a_node_takes_the_name_of_its_cluster_from_its_directory(tmp_path: Path) -> None:
    arguments = ("serve", "--listen", ANY, "--peer-listen", ANY, "--data-dir", tmp_path / "data")
    for given in (("--cluster", "staging"), ()):
        with command(*arguments, *given) as process:
            assert ask(url_of(process), "/v1/status")["cluster"] == "staging"
            process.send_signal(signal.SIGTERM)
            _, err = process.communicate(timeout=60)
        lines = [json.loads(line) for line in err.splitlines()]
        assert {line["cluster"] for line in lines if "cluster" in line} == {"staging"}


def test_there_is_nothing_to_rename_without_a_data_directory(tmp_path: Path) -> None:
    assert main(["rename", "prod", "--data-dir", str(tmp_path)]) == ExitCode.FAILURE
    assert main(["rename", "", "--data-dir", str(tmp_path)]) == ExitCode.USAGE


def test_a_name_with_a_space_is_quoted_in_the_command_that_is_proposed(tmp_path: Path) -> None:
    data = tmp_path / "my data"
    arguments = ("serve", "--listen", ANY, "--peer-listen", ANY, "--data-dir", data)
    with command(*arguments) as process:
        url_of(process)
        assert end(process, signal.SIGTERM) == 0
    with command(*arguments, "--cluster", "my shop") as process:
        _, err = process.communicate(timeout=60)
        assert f"kvgossip rename 'my shop' --data-dir '{data}'" in err


def test_a_directory_that_may_not_be_read_is_named(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    def refuse(path: Path) -> None:
        raise PermissionError(errno.EACCES, os.strerror(errno.EACCES))

    monkeypatch.setattr(rocks_directory.os, "stat", refuse)
    for asked in (["rename", "prod"], ["repair"]):
        assert main([*asked, "--data-dir", str(tmp_path)]) == ExitCode.FAILURE
        assert f"{tmp_path} cannot be used: Permission denied" in capsys.readouterr().err


def test_another_name_does_not_hide_lost_rows_from_the_next_start(tmp_path: Path) -> None:
    """The node must write under a new id then (``node/write_path/writer_id.py``)."""
    data = tmp_path / "data"
    with command("serve", "--listen", ANY, "--peer-listen", ANY, "--data-dir", data) as process:
        url_of(process)
        assert end(process, signal.SIGTERM) == 0
    (data / LOST_LOG).write_text("a repair lost 1 rows")
    assert main(["rename", "prod", "--data-dir", str(data)]) == ExitCode.OK
    assert (data / LOST_LOG).exists()


def test_a_changed_secret_changes_no_root_and_no_etag(tmp_path: Path) -> None:
    found = set()
    for number in (1, 2):
        secret = tmp_path / f"secret {number}"
        secret.write_text(f"the secret number {number} of this test")
        arguments = ("--listen", ANY, "--peer-listen", ANY, "--data-dir", tmp_path / "data")
        with command("serve", *arguments, "--secret-file", secret) as process:
            url = url_of(process)
            if number == 1:
                put(url, "k")
            with urlopen(f"{url}/v1/kv/k", timeout=20) as answer:
                found.add((answer.headers["ETag"], str(ask(url, "/v1/status")["root"])))
            assert end(process, signal.SIGTERM) == 0
    assert len(found) == 1


def test_status_shows_why_a_join_does_not_happen() -> None:
    [nobody] = free_addresses(1)
    with command("serve", "--listen", ANY, "--peer-listen", ANY) as process:
        url = url_of(process)
        assert main(["join", nobody, "--url", url]) == ExitCode.OK

        def seed() -> dict[str, str]:
            (found,) = ask(url, "/v1/status")["seeds"]
            return found

        until(lambda: seed()["state"] == "unreachable", "the address was tried")
        assert seed()["seed"] == nobody
        assert "nothing listens there" in seed()["reason"]
        assert main(["status", "--url", url]) == ExitCode.OK, "it has no seeds, so it is healthy"


def test_the_address_of_a_dead_node_does_not_join_two_clusters_until_somebody_asks() -> None:
    """Both have the default name and no secret, and take writes all the time."""
    addresses = free_addresses(3)
    with ExitStack() as running:

        def start(name: str, address: str, *seeds: str) -> tuple[Popen[str], str]:
            arguments = ["serve", "--node", name, "--listen", ANY, "--peer-listen", address]
            if seeds:
                arguments += ["--seeds", ",".join(seeds)]
            process = running.enter_context(command(*arguments))
            return process, url_of(process)

        _, one = start("n1", addresses[0])
        _, two = start("n2", addresses[1], addresses[0])
        gone, _ = start("n3", addresses[2], addresses[0])
        until(lambda: len(members(one)) == len(members(two)) == 3, "three members")
        gone.kill()
        gone.wait()
        _, other = start("theirs", addresses[2])
        ours, theirs = [], []
        refused = 0
        while refused < 3:  # at each try of a cluster to reach the address that it remembers
            ours.append(put(one, f"ours-{len(ours)}"))
            theirs.append(put(other, f"theirs-{len(theirs)}"))
            refused = strangers_met(one) + strangers_met(two)
        assert keys(other) == set(theirs)
        until(lambda: keys(one) == keys(two) == set(ours), "both nodes hold all of ours, and nothing else")
        assert len(members(other)) == 1

        assert main(["join", addresses[2], "--url", two]) == ExitCode.OK
        until(
            lambda: len(members(other)) > 1 and ask(other, "/v1/status")["is_ready"], "it has copied all", 60
        )
        until(lambda: keys(one) == keys(two) == keys(other) == {*ours, *theirs}, "one cluster", 60)


def url_of(process: Popen[str]) -> str:
    return read_until(process, "is ready").partition("API ")[2].partition(",")[0]


def ask(url: str, path: str) -> dict[str, object]:
    with urlopen(url + path, timeout=20) as answer:
        found: dict[str, object] = json.load(answer)
        return found


def members(url: str) -> list[object]:
    found = ask(url, "/v1/cluster/members")["members"]
    assert isinstance(found, list)
    return found


def strangers_met(url: str) -> int:
    counters = ask(url, "/v1/status")["counters"]
    assert isinstance(counters, dict)
    return int(counters.get("strangers_met", 0))


def put(url: str, name: str) -> str:
    urlopen(Request(f"{url}/v1/kv/{name}", b"x", method="PUT"), timeout=20).close()
    return name


def keys(url: str) -> set[str]:
    found = ask(url, "/v1/kv?keys&limit=1000")["keys"]
    assert isinstance(found, list)
    return set(found)
