"""Clusters stay separate: a node checks both the cluster name and the cluster identity."""

import errno
import json
import os
import signal
from pathlib import Path
from urllib.request import urlopen

import pytest

from kvgossip.cli.main import main
from kvgossip.lab.local_cluster import free_addresses
from kvgossip.store.directory.files import LOST_LOG
from kvgossip.terminal.exit_code import ExitCode
from tests.cli.commands import Captured, exit_code
from tests.cli.node_processes import EPHEMERAL_PORTS, get_json, put, ready_url
from tests.cli.processes import command, signal_and_wait
from tests.waiting import DEADLINE_S, until

pytestmark = pytest.mark.slow


def test_data_directory_of_another_cluster_is_rejected_until_renamed(tmp_path: Path, capfd: Captured) -> None:
    data = tmp_path / "my data"
    arguments = ("serve", *EPHEMERAL_PORTS, "--data-dir", data)
    with command(*arguments, "--cluster", "staging") as process:
        url = ready_url(process)
        assert main(["put", "k", "--value", "kept", "--url", url]) == ExitCode.OK
        assert signal_and_wait(process, signal.SIGTERM) == 0
    with command(*arguments, "--cluster", "my shop") as process:
        _, err = process.communicate(timeout=DEADLINE_S)
        assert process.returncode == ExitCode.FAILURE
        (line,) = [line for line in err.splitlines() if line.startswith("kvgossip:")]
        assert "'staging'" in line
        assert f"kvgossip rename 'my shop' --data-dir '{data}'" in line
    assert main(["rename", "my shop", "--data-dir", str(data)]) == ExitCode.OK
    with command(*arguments, "--cluster", "my shop") as process:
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
        assert f"{tmp_path} cannot be used" in capsys.readouterr().err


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
