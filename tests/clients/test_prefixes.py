"""Prefix operations, batches from files, and hints for users of other stores, with curl and requests."""

import json
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import requests

from kvgossip.lab.local_cluster import LocalCluster
from tests.faults.conftest import need
from tests.faults.forked_nodes import start_and_wait
from tests.waiting import DEADLINE_S

pytestmark = [pytest.mark.slow, pytest.mark.programs]


@pytest.fixture(scope="module")
def url() -> Iterator[str]:
    need("curl")
    with LocalCluster(1) as cluster:
        start_and_wait(cluster)
        yield cluster.nodes[0].url


def curl(*arguments: str | Path) -> str:
    command = ["curl", "--silent", "--show-error", *map(str, arguments)]
    return subprocess.run(command, capture_output=True, check=True, text=True, timeout=DEADLINE_S).stdout


def store(url: str, prefix: str, count: int, directory: Path) -> None:
    lines = (json.dumps({"key": f"{prefix}{number:05}", "value": "on"}) for number in range(count))
    (directory / "stored").write_text("\n".join(lines))
    results = curl("--data-binary", f"@{directory / 'stored'}", f"{url}/v1/batch").splitlines()
    assert {json.loads(line)["status"] for line in results} == {201}


def count(url: str, prefix: str) -> int:
    found: dict[str, Any] = json.loads(curl(f"{url}/v1/kv?prefix={prefix}&count"))
    return int(found["count"])


def test_an_unset_variable_deletes_nothing(url: str, tmp_path: Path) -> None:
    store(url, "unset/", 3, tmp_path)
    for target in ("/v1/kv?prefix=$UNSET", "/v1/kv/$UNSET", "/v1/kv/$UNSET?recurse"):
        script = f'curl -sX DELETE "{url}{target}"'
        response = subprocess.run(["bash", "-c", script], capture_output=True, check=True).stdout
        assert json.loads(response)["status"] == 400
    assert count(url, "unset/") == 3


def test_an_interrupted_prefix_delete_can_be_repeated(url: str, tmp_path: Path) -> None:
    store(url, "broken/", 5_000, tmp_path)
    target = f"{url}/v1/kv?prefix=broken/"
    with subprocess.Popen(["curl", "-sX", "DELETE", target], stdout=subprocess.DEVNULL) as first:
        while count(url, "broken/") == 5_000:
            assert first.poll() is None
        first.kill()
    curl("-X", "DELETE", target)
    assert count(url, "broken/") == 0


def test_a_stream_is_sent_back_as_a_batch(url: str, tmp_path: Path) -> None:
    store(url, "copied/", 1_500, tmp_path)
    saved = tmp_path / "saved"
    curl("-H", "Accept: application/x-ndjson", "-o", saved, f"{url}/v1/kv?prefix=copied/&values")
    assert json.loads(curl("-X", "DELETE", f"{url}/v1/kv?prefix=copied/")) == {"deleted": 1_500, "kept": 0}
    curl("--data-binary", f"@{saved}", f"{url}/v1/batch")
    assert count(url, "copied/") == 1_500


def test_a_batch_whose_newlines_curl_stripped_gets_a_hint(url: str, tmp_path: Path) -> None:
    lines = tmp_path / "lines"
    lines.write_text('{"op": "put", "key": "ends/a", "value": "1"}\n{"op": "get", "key": "ends/a"}\n')
    (response,) = curl("-d", f"@{lines}", f"{url}/v1/batch").splitlines()
    assert "--data-binary @file" in json.loads(response)["problem"]["detail"]
    _, got = curl("--data-binary", f"@{lines}", f"{url}/v1/batch").splitlines()
    assert json.loads(got)["status"] == 200


def test_a_listing_of_a_key_gets_a_working_hint(url: str, tmp_path: Path) -> None:
    store(url, "consul/", 2, tmp_path)
    assert curl(f"{url}/v1/kv/consul/00000?raw") == "on"
    detail = json.loads(curl(f"{url}/v1/kv/consul/?values"))["detail"]
    advised = detail.partition("GET ")[2].partition(" ")[0]
    assert [item["value"] for item in json.loads(curl(url + advised))["items"]] == ["on", "on"]


def test_requests_may_send_true_and_an_empty_cursor(url: str, tmp_path: Path) -> None:
    store(url, "pages/", 5, tmp_path)
    found: list[str] = []
    cursor: str | None = ""
    while cursor is not None:
        parameters = {"prefix": "pages/", "keys": True, "limit": 2, "cursor": cursor}
        page = requests.get(f"{url}/v1/kv", params=parameters, timeout=DEADLINE_S).json()
        found += page["keys"]
        cursor = page["cursor"]
    assert found == [f"pages/{number:05}" for number in range(5)]
