"""Clusters stay separate: a node checks both the cluster name and the cluster identity."""

import errno
import json
import os
import signal
from contextlib import ExitStack
from pathlib import Path
from subprocess import Popen
from urllib.request import urlopen

import pytest

from kvgossip.cli.main import main
from kvgossip.lab.local_cluster import free_addresses
from kvgossip.store.directory.files import LOST_LOG
from kvgossip.terminal.exit_code import ExitCode
from tests.cli.cluster.status import members
from tests.cli.commands import Captured, exit_code
from tests.cli.node_processes import ANY, EPHEMERAL_PORTS, get_json, keys, put, ready_url
from tests.cli.processes import command, signal_and_wait
from tests.waiting import DEADLINE_S, until

pytestmark = pytest.mark.slow

QUICK_RETRIES = {"KVGOSSIP_TUNING_SEED_INTERVAL_MS": "300"}


def test_data_directory_of_another_cluster_is_rejected_until_renamed(tmp_path: Path, capfd: Captured) -> None:
    arguments = ("serve", *EPHEMERAL_PORTS, "--data-dir", tmp_path / "data")
    with command(*arguments, "--cluster", "staging") as process:
        url = ready_url(process)
        assert main(["put", "k", "--value", "kept", "--url", url]) == ExitCode.OK
        assert signal_and_wait(process, signal.SIGTERM) == 0
    with command(*arguments, "--cluster", "prod") as process:
        _, err = process.communicate(timeout=DEADLINE_S)
        assert process.returncode == ExitCode.FAILURE
        (line,) = [line for line in err.splitlines() if line.startswith("kvgossip:")]
        assert "'staging'" in line
        assert "'prod'" in line
        assert "kvgossip rename prod" in line
    assert main(["rename", "prod", "--data-dir", str(tmp_path / "data")]) == ExitCode.OK
    with command(*arguments, "--cluster", "prod") as process:
        url = ready_url(process)
        capfd.readouterr()
        assert main(["get", "k", "--url", url]) == ExitCode.OK
        assert capfd.readouterr().out == "kept"


def test_a_node_takes_the_name_of_its_cluster_from_its_directory(tmp_path: Path) -> None:
    arguments = ("serve", *EPHEMERAL_PORTS, "--data-dir", tmp_path / "data")
    for flags in (("--cluster", "staging"), ()):
        with command(*arguments, *flags) as process:
            assert get_json(ready_url(process), "/v1/status")["cluster"] == "staging"
            process.send_signal(signal.SIGTERM)
            _, err = process.communicate(timeout=DEADLINE_S)
        lines = [json.loads(line) for line in err.splitlines()]
        assert {line["cluster"] for line in lines if "cluster" in line} == {"staging"}


def test_there_is_nothing_to_rename_without_a_data_directory(tmp_path: Path) -> None:
    assert main(["rename", "prod", "--data-dir", str(tmp_path)]) == ExitCode.FAILURE
    assert exit_code("rename", "", "--data-dir", str(tmp_path)) == ExitCode.USAGE


def test_a_name_with_a_space_is_quoted_in_the_command_that_is_proposed(tmp_path: Path) -> None:
    data = tmp_path / "my data"
    arguments = ("serve", *EPHEMERAL_PORTS, "--data-dir", data)
    with command(*arguments) as process:
        ready_url(process)
        assert signal_and_wait(process, signal.SIGTERM) == 0
    with command(*arguments, "--cluster", "my shop") as process:
        _, err = process.communicate(timeout=DEADLINE_S)
        assert f"kvgossip rename 'my shop' --data-dir '{data}'" in err


def test_unreadable_data_directory_is_reported(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: Captured
) -> None:
    real_stat = os.stat

    def deny(path: Path, **options) -> os.stat_result:
        if str(path).startswith(f"{tmp_path}/"):
            raise PermissionError(errno.EACCES, os.strerror(errno.EACCES))
        return real_stat(path, **options)

    monkeypatch.setattr(os, "stat", deny)
    for argv in (["rename", "prod"], ["repair"]):
        assert main([*argv, "--data-dir", str(tmp_path)]) == ExitCode.FAILURE
        assert f"{tmp_path} cannot be used: Permission denied" in capsys.readouterr().err


def test_rename_preserves_the_data_loss_marker(tmp_path: Path) -> None:
    """After data loss, the node must use a new writer ID (``replica/writes/writer_id.py``)."""
    data = tmp_path / "data"
    with command("serve", *EPHEMERAL_PORTS, "--data-dir", data) as process:
        ready_url(process)
        assert signal_and_wait(process, signal.SIGTERM) == 0
    (data / LOST_LOG).write_text("a repair lost 1 rows")
    assert main(["rename", "prod", "--data-dir", str(data)]) == ExitCode.OK
    assert (data / LOST_LOG).exists()


def test_changing_the_secret_preserves_merkle_root_and_etags(tmp_path: Path) -> None:
    found = set()
    for number in (1, 2):
        secret = tmp_path / f"secret {number}"
        secret.write_text(f"the secret number {number} of this test")
        arguments = (*EPHEMERAL_PORTS, "--data-dir", tmp_path / "data")
        with command("serve", *arguments, "--secret-file", secret) as process:
            url = ready_url(process)
            if number == 1:
                put(url, "k")
            with urlopen(f"{url}/v1/kv/k", timeout=DEADLINE_S) as response:
                found.add((response.headers["ETag"], str(get_json(url, "/v1/status")["root"])))
            assert signal_and_wait(process, signal.SIGTERM) == 0
    assert len(found) == 1


def test_status_explains_a_failed_join() -> None:
    [unused_address] = free_addresses(1)
    with command("serve", *EPHEMERAL_PORTS) as process:
        url = ready_url(process)
        assert main(["join", unused_address, "--url", url]) == ExitCode.OK

        def seed() -> dict[str, str]:
            (found,) = get_json(url, "/v1/status")["seeds"]
            return found

        until(lambda: seed()["state"] == "unreachable", "the address was tried")
        assert seed()["seed"] == unused_address
        assert "connection refused" in seed()["reason"]
        assert main(["status", "--url", url]) == ExitCode.OK, "it has no seeds, so it is healthy"


def test_reused_address_does_not_merge_clusters_without_an_explicit_join() -> None:
    """Both clusters have the default name and no secret, and accept writes throughout."""
    addresses = free_addresses(3)
    with ExitStack() as running:

        def start(name: str, address: str, *seeds: str) -> tuple[Popen[str], str]:
            arguments = ["serve", "--node", name, "--listen", ANY, "--peer-listen", address]
            if seeds:
                arguments += ["--seeds", ",".join(seeds)]
            process = running.enter_context(command(*arguments, env=QUICK_RETRIES))
            return process, ready_url(process)

        _, first_url = start("n1", addresses[0])
        _, second_url = start("n2", addresses[1], addresses[0])
        killed, _ = start("n3", addresses[2], addresses[0])
        until(lambda: len(members(first_url)) == len(members(second_url)) == 3, "three members")
        killed.kill()
        killed.wait()
        _, foreign_url = start("theirs", addresses[2])
        local_keys, foreign_keys = [], []

        def write_and_count_rejections() -> int:
            """There is one rejection per attempt to reconnect to the dead node's address."""
            local_keys.append(put(first_url, f"ours-{len(local_keys)}"))
            foreign_keys.append(put(foreign_url, f"theirs-{len(foreign_keys)}"))
            return foreign_node_count(first_url) + foreign_node_count(second_url)

        until(lambda: write_and_count_rejections() >= 3, "the foreign node is rejected repeatedly")
        assert keys(foreign_url) == set(foreign_keys)
        until(
            lambda: keys(first_url) == keys(second_url) == set(local_keys),
            "both nodes hold all of ours, and nothing else",
        )
        assert len(members(foreign_url)) == 1

        assert main(["join", addresses[2], "--url", second_url]) == ExitCode.OK
        until(
            lambda: len(members(foreign_url)) > 1 and get_json(foreign_url, "/v1/status")["is_ready"],
            "it has copied all",
        )
        until(
            lambda: keys(first_url) == keys(second_url) == keys(foreign_url) == {*local_keys, *foreign_keys},
            "one cluster",
        )


def foreign_node_count(url: str) -> int:
    counters = get_json(url, "/v1/status")["counters"]
    assert isinstance(counters, dict)
    return int(counters.get("strangers_met", 0))
