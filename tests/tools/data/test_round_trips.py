"""What one command or endpoint prints, another reads back unchanged or refuses.

The table gives each output to the reader of each consumer, which returns what it would write. JSON is also
regrouped as jq would: into one array, into lines, and into single objects. Later tests run whole commands.
"""

import json
from collections.abc import Iterator
from contextlib import ExitStack, suppress
from io import BytesIO
from itertools import takewhile
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import patch
from urllib.parse import quote

import pytest

from kvgossip.api.batches.line_parser import PARSE_ERRORS, diagnose_line, parse_operation
from kvgossip.api.batches.operation import Put, to_write
from kvgossip.api.http.problem import ProblemError
from kvgossip.cli.keys.values import from_json
from kvgossip.cli.main import main
from kvgossip.errors import KeyNameError
from kvgossip.formats.parsed import ReadOptions
from kvgossip.model.crdt.value import DEFAULT_CONTENT_TYPE
from kvgossip.terminal.exit_code import CommandError
from kvgossip.tools.data.export_format import check_lines, read_values
from kvgossip.tools.data.import_convert import as_export_lines, read_file_keys
from kvgossip.tools.watch.event_stream import follow
from tests.api.server import RunningServer, memory_node, serving, url_of
from tests.cli.commands import result_at
from tests.suites import cases

VALUES = {
    "r/base64": {"value": "milk", "type": "text/plain", "expires_ms": 30_000_000_000_000},
    "r/binary": {"value_base64": "/wA="},
    "r/empty": {"value": ""},
    'r/odd "ü"?%#\t\n\u2028': {"value": 'grün,] // "\\\r\n\u2028\0', "type": "a/b; c=d"},
}
STORED = [
    *({"kind": kind, "key": key, **value} for kind in ("kv", "mv") for key, value in VALUES.items()),
    *({"kind": "map", "key": "r/map", "field": key, **value} for key, value in VALUES.items()),
    *({"kind": "set", "key": "r/set", "member": key} for key in VALUES),
    *({"kind": "mv", "key": "several", **value} for value in VALUES.values()),
    {"kind": "mv", "key": "r/survivor", "value": "eggs"},
]
COUNTER = {"key": "r/counter", "value": "1234", "type": "text/plain"}
NAMES = ("kind", "key", "field", "member")


def as_lines(documents) -> bytes:
    return b"".join(json.dumps(document).encode() + b"\n" for document in documents)


def post(server: RunningServer, *documents: object) -> bytes:
    return server.call("POST", "/v1/batch", as_lines(documents)).body


@pytest.fixture(scope="module")
def source() -> Iterator[RunningServer]:
    with serving(memory_node()) as server:
        assert result_at(server, "history", "--keep", "1d", "--prefix", "r/").returncode == 0
        survivor = {"kind": "mv", "key": "r/survivor"}
        context = json.loads(post(server, {**survivor, "value": "gone"}))["context"]
        deletes = {"op": "delete", **survivor, "context": context}, {"op": "delete", "key": "r/deleted"}
        assert b"problem" not in post(
            server, *STORED, {"op": "add", "key": "r/counter", "add": 1234}, *deletes
        )
        yield server


# -- consumers


def row(key, value) -> tuple:
    return key, value.body, value.content_type or DEFAULT_CONTENT_TYPE, value.expires_ms or 0


def read_as_batch(data: bytes) -> set[tuple]:
    rows = set()
    for line in data.splitlines():
        with suppress(*PARSE_ERRORS, ProblemError, KeyNameError):
            put = parse_operation(line)
            assert isinstance(put, Put)
            rows.add(row(put.key(), to_write(put, put.key(), 0).value))
    return rows


def read_as_import(data: bytes) -> set[tuple]:
    """``diff`` uses the same reader."""
    with as_export_lines(BytesIO(data), "stdin", "", ReadOptions()) as file:
        keys = read_values(file, "stdin", 0, check_lines(file, "stdin").collection_ttls)
        return {row(key, value) for key, values in keys for value in values}


def read_as_apply(data: bytes) -> set[tuple]:
    parsed = read_file_keys(BytesIO(data), "stdin", "", ReadOptions(expects_settings=True))
    return {row(item.key, value) for item in parsed.keys for value in item.values} if parsed else set()


def read_as_put(data: bytes) -> set[tuple]:
    with patch("sys.stdin", SimpleNamespace(buffer=BytesIO(data))):
        return {row(None, from_json("-"))}


CONSUMERS = {
    "post": read_as_batch,
    "import": read_as_import,
    "apply": read_as_apply,
    "put": read_as_put,
}


# -- producers

ALL = "post import apply put"
NOT_PUT = "post import apply"
PRODUCERS = {
    # The producer, and the consumers that accept some form of its output.
    "get KEY -o json": ALL,
    "get --mv KEY -o json": ALL,
    "get --mv r/base64 r/survivor several -o json": ALL,
    "get --mv several -o json": "import apply",
    "get --mv several --clock -o json": "",
    "get --prefix r/ -o json": ALL,
    "get --mv --prefix r/ -o json": ALL,
    "list -o json": "",
    "list --mv -o json": "",
    "export": ALL,
    "watch -o json": "put",
    "watch --mv -o json": "put",
    "watch --keys -o json": "",
    "history r/base64 -o json": "put",
    "history r/deleted -o json": "",
    "map-get r/map KEY -o json": "put",
    "set-list r/set -o json": "",
    **{
        f"{command} -o {output}": ""
        for command in (
            *("get --mv several", "get --prefix r/", "list", "watch", "history r/base64"),
            *("map-get r/map", "set-list r/set"),
        )
        for output in ("plain", "table")
    },
    "GET /v1/mv/KEY": "put",
    "GET /v1/mv/several": "put",
    "GET /v1/mv/several?clock": "",
    "GET /v1/kv/r/deleted": "",
    "GET /v1/kv?values": ALL,
    "GET /v1/mv?values": ALL,
    "GET /v1/kv": "",
    "GET /v1/kv?keys": "",
    "GET /v1/kv?watch&wait=1": "put",
    "GET /v1/set?watch&wait=1": "",
    "GET /v1/history/kv/r/base64": "put",
    "GET /v1/set/r/set": "",
    "GET /v1/map/r/map": "",
    "STREAM /v1/kv?values": ALL,
    "STREAM /v1/mv?values": ALL,
    "STREAM /v1/set": NOT_PUT,
    "STREAM /v1/map": ALL,
    "RESULTS kv": ALL,
    "RESULTS mv": ALL,
    "RESULTS map": ALL,
    "RESULTS set": NOT_PUT,
    "RESULTS without values": "",
}


def until_present(*arguments, **options):
    return takewhile(lambda event: event["event"] != "present", follow(*arguments, **options))


def produce(server: RunningServer, capture, producer: str, key: str) -> bytes:
    match producer.split():
        case ["GET" | "STREAM" as method, target]:
            accept = "application/json" if method == "GET" else "application/x-ndjson"
            body = server.call("GET", target.replace("KEY", quote(key)), headers={"Accept": accept}).body
            assert b"/problems/" not in body or b"not-found" in body
            return body
        case ["RESULTS", kind]:
            names = [{name: line[name] for name in NAMES if name in line} for line in STORED]
            return post(server, *({"op": "get", **line} for line in names if line["kind"] == kind))
        case ["RESULTS", *_]:
            member = {"kind": "set", "key": "r/set", "member": "absent"}
            return post(server, *STORED[:6], {"op": "get", "key": "r/deleted"}, {"op": "delete", **member})
    words = [key if word == "KEY" else word for word in producer.split()]
    capture.readouterr()
    with ExitStack() as patches:
        if words[0] == "watch":
            patches.enter_context(patch("kvgossip.tools.watch.consumer.exit_cleanly_on_signals"))
            patches.enter_context(patch("kvgossip.terminal.broken_pipe.exit_when_pipe_closes"))
            patches.enter_context(patch("kvgossip.tools.watch.event_stream.follow", until_present))
        main([*words, "--url", url_of(server)])
    return capture.readouterr().out


def forms_of(output: bytes) -> set[bytes]:
    try:
        items = json.loads(output)
    except ValueError:
        if not output.startswith(b"{"):
            return {output}
        items = [json.loads(line) for line in output.splitlines()]
    if isinstance(items, dict):
        items = items.get("items") or items.get("events") or items.get("versions") or [items]
    singles = {json.dumps(item, indent=indent).encode() for item in items for indent in (None, 2)}
    return {output, as_lines(items), json.dumps(items).encode(), *singles}


@cases("producer", PRODUCERS, quick=2)
def test_output_is_read_back_unchanged_or_refused(source: RunningServer, capfdbinary, producer: str) -> None:
    stored = read_as_batch(as_lines([*STORED, COUNTER]))
    for key in VALUES if "KEY" in producer else [""]:
        output = produce(source, capfdbinary, producer, key)
        assert output
        accepting = set()
        for name, read in CONSUMERS.items():
            for data in forms_of(output):
                with suppress(CommandError):
                    rows = read(data)
                    keys = {key for key, *_ in rows}
                    if name == "put":
                        assert rows <= {(None, *value) for _, *value in stored}, (name, data)
                    elif producer == "export":  # it has a line for each sibling
                        assert rows <= stored, (name, data)
                    else:
                        assert rows == {each for each in stored if each[0] in keys}, (name, data)
                    accepting |= {name} if rows else set()
        is_ambiguous = (producer, key) == ("GET /v1/mv/KEY", "r/binary")  # it looks like text of a kv key
        assert accepting == set(() if is_ambiguous else PRODUCERS[producer].split())


@pytest.mark.slow
@pytest.mark.parametrize(
    "consumer", ["batch", "import", "diff", "put --from-json --mv KEY", "restore --rollback --yes"]
)
@pytest.mark.parametrize("producer", ["get", "batch"])
def test_command_keeps_a_sibling_that_is_valid_base64(
    server: RunningServer, tmp_path: Path, producer: str, consumer: str
) -> None:
    key, file = f"{producer}/{consumer.split()[0]}/", tmp_path / "line"
    server.put(f"/v1/mv/{key}", b"milk", Content_Type="text/plain")
    if producer == "get":
        file.write_bytes(as_lines([json.loads(result_at(server, "get", "--mv", key, "-o", "json").stdout)]))
    else:
        file.write_bytes(post(server, {"op": "get", "kind": "mv", "key": key}))
    flags = ["--prefix", key] if consumer == "diff" else []
    result = result_at(server, *consumer.replace("KEY", key).split(), file, *flags)
    assert (result.returncode == 0) is ("restore" not in consumer), result.stderr
    assert server.get(f"/v1/mv/{key}").body == b"milk"


@pytest.mark.parametrize("kind", ["kv", "mv"])
def test_a_value_from_curl_equals_its_own_output(tmp_path: Path, kind: str) -> None:
    key, file = f"curl/{kind}", tmp_path / "line"
    with serving(memory_node()) as server:
        server.put(f"/v1/{kind}/{key}", b"milk", Content_Type="application/x-www-form-urlencoded")
        file.write_text(result_at(server, "get", *["--mv"] * (kind == "mv"), key, "-o", "json").stdout)
        assert result_at(server, "diff", file).returncode == 0
        assert result_at(server, "import", file).returncode == 0
        server.call("DELETE", f"/v1/{kind}/{key}")
        server.put(f"/v1/{kind}/{key}", b"milk", Content_Type="text/html")
        assert result_at(server, "diff", file).returncode == 6


@pytest.mark.parametrize(
    ("consumer", "document"),
    [
        ("post", {"key": "a", "siblings": [{"value": "bWlsaw=="}]}),
        ("post", {"key": "a", "status": 200, "siblings": [{"value": "bWlsaw==", "dot": "1:1"}]}),
        ("post", {"key": "a", "siblings": [{"text": "milk", "value": "bWlsaw==", "dot": "1:1"}]}),
        ("import", {"key": "a", "siblings": [{"value": "bWlsaw=="}]}),
        ("import", [{"key": "a", "siblings": [{"value": "milk"}]}]),
        ("put", {"stamp": "1", "value": "milk", "type": "a/b", "dot": "1:1"}),
        ("put", {"text": "milk", "value": "bWlsaw==", "type": "a/b", "dot": "1:1", "stamp": "1", "key": "a"}),
        ("post", {"key": "a", "etag": "1", "stamp": "1", "siblings": [{"value": "milk"}]}),
        ("post", {"key": "a", "etag": "1", "stamp": "1", "line": 1, "siblings": [{"value": "bWlsaw=="}]}),
        ("put", {"siblings": [{"value": "milk", "type": "a/b"}]}),
        ("put", {"value": "milk", "type": "a/b", "dot": "1:1"}),
        ("put", {"value": "milk", "type": "a/b", "dot": "1:1", "stamp": "1", "etag": "1"}),
    ],
)
def test_edited_input_keeps_its_released_meaning(consumer: str, document: object) -> None:
    assert [body for _, body, *_ in CONSUMERS[consumer](as_lines([document]))] == [b"milk"]


@pytest.mark.parametrize(
    "settings",
    [
        {"event": "push", "key": "a"},
        {"event": "put", "bucket": "a"},
        {"key": "a", "etag": True, "size": 1, "type": "b"},
        {"events": ["push"], "token": "secret"},
        {"clock": "utc"},
        {"keys": "vim", "cursor": "block"},
        {"type": "a", "title": "b", "status": 1, "detail": "c"},
    ],
)
def test_settings_that_resemble_output_are_still_imported(settings: dict[str, object]) -> None:
    assert len(read_as_import(as_lines([settings]))) == len(settings)


def test_input_format_reads_output_as_settings(server: RunningServer, tmp_path: Path) -> None:
    (tmp_path / "page").write_text('{"members": ["ada"], "cursor": null}')
    assert "--input-format json" in result_at(server, "import", tmp_path / "page").stderr
    assert result_at(server, "import", tmp_path / "page", "--input-format", "json").returncode == 0


@pytest.mark.parametrize(
    ("producer", "remedy"),
    [
        ("get --mv r/base64 -o json", "jq -c"),
        ("get --prefix r/", "kvgossip export"),
        ("STREAM /v1/kv", "?values"),
        ("STREAM /v1/mv", "?values"),
        ("watch -o json", "kvgossip export"),
        ("GET /v1/history/kv/r/base64", "kvgossip revert"),
    ],
)
def test_refused_batch_line_names_the_remedy(
    source: RunningServer, capfdbinary, producer: str, remedy: str
) -> None:
    for line in produce(source, capfdbinary, producer, "").splitlines():
        assert remedy in str(diagnose_line(line)[1])
