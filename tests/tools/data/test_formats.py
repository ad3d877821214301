"""``kvgossip import`` detects, reports and reads the formats of other stores and tools."""

import json
from base64 import b64encode
from pathlib import Path

import pytest

from kvgossip import Client
from kvgossip.api.http.problem import Problem, problem_document
from kvgossip.cli.main import main
from kvgossip.config import VALUE_BYTES_MAX
from kvgossip.model.ids import name_of
from kvgossip.terminal.exit_code import ExitCode
from tests.api.server import RunningServer, memory_node, serving, url_of
from tests.cli.commands import Captured
from tests.formats.reading import ENCODINGS, SAMPLES, TYPED, assert_values, read
from tests.node_fixtures import server_per_test
from tests.suites import cases
from tests.tools.data.contents import RunImport, fill, state, stored_values

TEXT = "text/plain; charset=utf-8"
AS_ENV = ("--input-format", "env")


server = server_per_test


def base64(text: str) -> str:
    return b64encode(text.encode()).decode()


CONSUL = json.dumps(
    [
        {"key": "app/", "flags": 0, "value": ""},
        {"key": "app/db", "flags": 42, "value": base64("für alle")},
    ],
    indent="\t",
)
CONSUL_RESPONSE = json.dumps(
    [
        {"LockIndex": 0, "Key": "app/", "Flags": 0, "Value": None, "CreateIndex": 1, "ModifyIndex": 1},
        {"LockIndex": 0, "Key": "app/db", "Flags": 0, "Value": base64("für alle"), "ModifyIndex": 1},
    ]
)
ETCD = json.dumps(
    {
        "header": {"cluster_id": 1, "member_id": 2, "revision": 3, "raft_term": 4},
        "kvs": [
            {"key": base64("app/"), "create_revision": 2, "mod_revision": 2, "version": 1},
            {"key": base64("app/db"), "create_revision": 3, "version": 1, "value": base64("für alle")},
        ],
        "count": 2,
    }
)
APP_VALUES = {"app/": "", "app/db": "für alle"}
CONFIG_MAP = {
    "apiVersion": "v1",
    "kind": "ConfigMap",
    "metadata": {"name": "web"},
    "data": {"PORT": "8080", "nginx.conf": "a;\nb;\n"},
    "binaryData": {"extra": base64("x")},
}
SECRET = {
    "apiVersion": "v1",
    "kind": "Secret",
    "metadata": {"name": "login"},
    "data": {"user": base64("ada")},
    "stringData": {"password": "sesame"},
}
SECRET_LIST = {"kind": "SecretList", "items": [{"metadata": {"name": "login"}, "data": SECRET["data"]}]}
"""In a response of the Kubernetes API, the items of a list have no ``kind``."""
ENV = r"""
# a comment
PLAIN=two words   # another one
export EXPORTED = yes
EMPTY=
URL=https://a.example/#part
SINGLE='$HOME # \n it\'s'   # literally
DOUBLE="a \"b\"\tc
d"
JSON={"a": "b"}
PLAIN=again
""".lstrip()
ENV_VALUES = {
    "PLAIN": "again",
    "EXPORTED": "yes",
    "EMPTY": "",
    "URL": "https://a.example/#part",
    "SINGLE": r"$HOME # \n it's",
    "DOUBLE": 'a "b"\tc\nd',
    "JSON": '{"a": "b"}',
}
FLAT = '{"PORT": 8080, "rate": 1.10, "debug": true, "name": "für alle"}'
FLAT_VALUES = {"PORT": "8080", "rate": "1.10", "debug": "true", "name": "für alle"}
FILES = {
    "a Consul export": (CONSUL, APP_VALUES),
    "a Consul response": (CONSUL_RESPONSE, APP_VALUES),
    "an etcd response": (ETCD, APP_VALUES),
    "a Kubernetes ConfigMap": (
        json.dumps(CONFIG_MAP, indent=4),
        {"PORT": "8080", "nginx.conf": "a;\nb;\n", "extra": "x"},
    ),
    "a Kubernetes Secret": (json.dumps(SECRET), {"user": "ada", "password": "sesame"}),
    "a list of Kubernetes resources": (
        json.dumps({"apiVersion": "v1", "kind": "List", "items": [CONFIG_MAP, SECRET]}),
        {
            "web/PORT": "8080",
            "web/nginx.conf": "a;\nb;\n",
            "web/extra": "x",
            "login/user": "ada",
            "login/password": "sesame",
        },
    ),
    "a list of Kubernetes resources; its keys": (
        "\n".join(
            json.dumps(resource, indent=4) for resource in (CONFIG_MAP, {"apiVersion": "v1", **SECRET_LIST})
        ),
        {"web/PORT": "8080", "web/nginx.conf": "a;\nb;\n", "web/extra": "x", "login/user": "ada"},
    ),
    "a file of environment variables": (ENV, ENV_VALUES),
    "JSON": (FLAT, FLAT_VALUES),
    "an empty list": ("[]\n", {}),
}


@cases("case", FILES, quick=3)
def test_format_is_detected_reported_and_imported(
    server: RunningServer, run_import: RunImport, capsys: Captured, case: str
) -> None:
    content, keys = FILES[case]
    flags = AS_ENV if content is ENV else ()
    assert run_import(server, content, *flags, "--dry-run") == ExitCode.OK
    out, err = capsys.readouterr()
    assert f"file is {case}" in err.splitlines()[0]
    assert len(out.splitlines()) == len(keys)
    assert stored_values(server) == {}
    assert run_import(server, content, *flags) == ExitCode.OK
    assert stored_values(server) == keys


@pytest.mark.parametrize("variant", ENCODINGS)
@pytest.mark.parametrize("case", ["a Consul export", "a file of environment variables", "JSON"])
def test_common_encodings_and_line_endings_are_accepted(case: str, variant: str) -> None:
    content, keys = FILES[case]
    file = read("a.env" if content is ENV else "file", ENCODINGS[variant](content))
    assert {name_of(key).decode(): value.body.decode() for key, (value,), _ in file.keys} == keys


@pytest.mark.slow
def test_json_output_of_kvgossip_round_trips(
    server: RunningServer, run_import: RunImport, capfd: Captured
) -> None:
    """This includes content types, expiry times, siblings and binary values."""
    fill(server)
    server.put("/v1/kv/bytes", b"\xff\x00")
    url = url_of(server)
    printed = []
    for kind in ([], ["--mv"]):
        assert main(["get", "--all", "-o", "json", "--url", url, *kind]) == ExitCode.OK
        printed.append(capfd.readouterr().out)
    pages = [server.get(f"/v1/{kind}?values").body for kind in ("kv", "mv")]
    assert main(["get", "--mv", "cart", "-o", "json", "--url", url]) == ExitCode.CONFLICT
    (cart,) = [capfd.readouterr().out]
    for contents in (printed, pages):
        with serving(memory_node()) as other:
            for content in contents:
                assert run_import(other, content) == ExitCode.OK
            assert state(other) == state(server)
    with serving(memory_node()) as other:
        assert run_import(other, cart) == ExitCode.OK
        assert state(other) == {name: value for name, value in state(server).items() if name == "mv cart"}


def test_content_type_is_inferred_from_name_and_value(server: RunningServer, run_import: RunImport) -> None:
    content = {"a.json": base64("{}"), "b": base64("text"), "c": "/wA="}
    run_import(
        server, json.dumps([{"key": key, "flags": 0, "value": value} for key, value in content.items()])
    )
    types = [server.get(f"/v1/kv/{key}").headers["content-type"] for key in content]
    assert types == ["application/json", TEXT, "application/octet-stream"]


@pytest.mark.parametrize("content", [FLAT, '\n{"key": "PORT", "value": "8080"}\n'])
def test_a_prefix_is_put_before_each_key(server: RunningServer, run_import: RunImport, content: str) -> None:
    assert run_import(server, content, "--prefix", "app/") == ExitCode.OK
    assert stored_values(server)["app/PORT"] == "8080"
    assert all(key.startswith("app/") for key in stored_values(server))


def test_prefix_preserves_line_numbers_in_errors(
    server: RunningServer, run_import: RunImport, capsys: Captured
) -> None:
    content = '{"key": "a", "value": "1"}\n\n\n{"key": "b", "vlaue": "1"}\n'
    assert run_import(server, content, "--prefix", "app/") == ExitCode.FAILURE
    assert "line 4: op is missing" in capsys.readouterr().err


@cases("indent", [None, 2], quick=1)
@cases(
    "fields",
    [
        {"key": "abc"},
        {"port": "80", "key": "abc"},
        {"key": "abc", "value": "1", "port": "80"},
        {"key": "abc", "type": "rsa", "status": "active"},
        {"op": "sum"},
        {"session": "redis"},
        {"problem": "none", "session": "redis"},
    ],
    ids=",".join,
    quick=2,
)
def test_flat_json_may_have_the_field_names_of_an_export(
    server: RunningServer, run_import: RunImport, fields: dict[str, str], indent: int | None
) -> None:
    assert run_import(server, json.dumps(fields, indent=indent).replace("{\n  ", "{")) == ExitCode.OK
    assert stored_values(server) == fields


@pytest.mark.parametrize("options", [(), ("--prefix", "app/")])
@pytest.mark.parametrize("keys", ["", '{"key": "a", "value": "1"}\n'])
def test_an_aborted_listing_is_rejected_with_its_cause(
    server: RunningServer, run_import: RunImport, capsys: Captured, keys: str, options: tuple[str, ...]
) -> None:
    last_line = json.dumps({"problem": problem_document(Problem.NOT_READY, "the node is stopping")})
    assert run_import(server, f"{keys}{last_line}\n", *options) == ExitCode.FAILURE
    assert "'the node is stopping'" in capsys.readouterr().err
    assert stored_values(server) == {}


def test_flat_json_is_not_taken_for_an_aborted_listing(server: RunningServer, run_import: RunImport) -> None:
    fields = {"problem": "none", "detail": "high"}
    assert run_import(server, json.dumps(fields)) == ExitCode.OK
    assert stored_values(server) == fields


@cases("end", ["\r", "\r\n", "\r\r\n"], quick=2)
@cases("encoding", ["utf-8", "utf-16"], quick=1)
def test_an_export_may_have_any_line_ends(
    server: RunningServer, run_import: RunImport, end: str, encoding: str
) -> None:
    content = "".join(json.dumps({"op": "put", "key": key, "value": "1"}) + end for key in "ab")
    assert run_import(server, content.encode(encoding)) == ExitCode.OK
    assert stored_values(server) == {"a": "1", "b": "1"}


AS_COMPOSE = {
    "A= # comment": {"A": "# comment"},
    "A=x\t# comment": {"A": "x\t# comment"},
    "A=x # comment": {"A": "x"},
    "A: b": {"A": "b"},
    "A:b=c\nB=c:d": {"A": "b=c", "B": "c:d"},
    'A : "x" # comment': {"A": "x"},
    "INHERITED\nUNSET\nB=1": {"INHERITED": "from outside", "B": "1"},
    "export INHERITED": {"INHERITED": "from outside"},
    "UNSET=1\nUNSET": {"UNSET": "1"},
    "1A=x\na[0]=y\nж=z": {"1A": "x", "a[0]": "y", "ж": "z"},
    "export=1": {"export": "1"},
    "A='x' B=2": {"A": "x", "B": "2"},
    r'A="\a\b\f\v\0101\x41\'\`\$\\n"': {"A": "\a\b\f\vA\\x41\\'\\`$\\n"},
    r"A='a\\b\n'": {"A": r"a\\b\n"},
}
"""The expected values are those of ``docker-compose config`` 5.5.1."""


@pytest.mark.parametrize("content", AS_COMPOSE)
def test_an_env_file_is_read_as_compose_reads_it(monkeypatch: pytest.MonkeyPatch, content: str) -> None:
    monkeypatch.setenv("INHERITED", "from outside")
    monkeypatch.delenv("UNSET", raising=False)
    assert_values(read("a.env", f"{content}\n", inherited_names=("INHERITED", "UNSET")), AS_COMPOSE[content])


@pytest.mark.parametrize("name", ["PRIVATE", "NOT_SET_ANYWHERE"])
def test_a_bare_name_is_refused_unless_the_user_names_it(
    server: RunningServer,
    run_import: RunImport,
    monkeypatch: pytest.MonkeyPatch,
    capsys: Captured,
    name: str,
) -> None:
    monkeypatch.setenv("PRIVATE", "secret")
    assert run_import(server, f"A=1\n{name}\n", *AS_ENV, "--from-env", "OTHER") == ExitCode.FAILURE
    errors = capsys.readouterr().err
    assert ("line 2" in errors, "--from-env" in errors, name in errors) == (True, True, False)
    assert stored_values(server) == {}
    assert run_import(server, f"A=1\n{name}\n", *AS_ENV, "--from-env", name) == ExitCode.OK
    assert ("value: line 2" in capsys.readouterr().err) == (name != "PRIVATE")
    assert stored_values(server).get(name) == ("secret" if name == "PRIVATE" else None)


def test_no_value_is_interpolated(
    server: RunningServer, run_import: RunImport, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("PRIVATE", "secret")
    assert (
        run_import(server, 'A=$PRIVATE\nB="${PRIVATE:-b}"\n', *AS_ENV, "--from-env", "PRIVATE") == ExitCode.OK
    )
    assert stored_values(server) == {"A": "$PRIVATE", "B": "${PRIVATE:-b}"}


NOTICES = {
    "leases": (ETCD.replace('"version": 1,', '"version": 1, "lease": 7,'), "1 key had a lease"),
    "flags": (CONSUL, "stored: app/db"),
    "repeated-in-json": ('{"a": 1, "b": 1, "a": 2, "b": 1}', "used: a\n", "--last-wins"),
    "repeated-in-env": ("A=1\nB=1\nA=2\nB=1\n", "used: A\n", *AS_ENV),
    "comment-as-value": ("A= # comment\n", "kept: A\n", *AS_ENV),
    "variables": ("A=$HOME/a\nB='$HOME'\nC=\"\\$HOME ${A}\"\nD=$(date)\nE=$5\n", "$HOME: A, C, D\n", *AS_ENV),
}


@cases("case", NOTICES, quick=3)
def test_dropped_or_surprising_content_gets_a_notice(
    server: RunningServer, run_import: RunImport, capsys: Captured, case: str
) -> None:
    content, message, *flags = NOTICES[case]
    assert run_import(server, content, *flags) == ExitCode.OK
    assert message in capsys.readouterr().err


REJECTED = {
    "cut-json": (CONSUL[:-9], "file is truncated"),
    "broken-json": ('{\n"a": 1,,\n}', "line 2, column 8"),
    "a-page": ('{"items": [{"key": "a", "value": "1"}], "cursor": "x"}', "use kvgossip export"),
    "a-page-without-values": ('{"items": [{"key": "a", "size": 1}], "cursor": null}', "no value"),
    "other-list": ("[1, 2]", "JSON list"),
    "empty-value": (ETCD.replace('"value"', '"x"'), 'add "value": ""'),
    "keys-only": (ETCD.replace('"value"', '"x"'), "--keys-only"),
    "no-base64": ('[{"key": "a", "flags": 0, "value": "ü"}]', "not base64"),
    "etcd-fields": ('"ClusterID" : 14841639068965178418\n', "(etcdctl get --prefix '' -w json)"),
    "etcd-simple": ("app/db\nvalue\n", "(etcdctl get --prefix '' -w json)"),
    "pod": ('{"apiVersion": "v1", "kind": "Pod"}', "Kubernetes Pod"),
    "no-name-of-a-config-map": (
        json.dumps([CONFIG_MAP])[1:-1] + '{"apiVersion": "v1", "kind": "Secret"}',
        "a name",
    ),
    "no-data": ('{"apiVersion": "v1", "kind": "Secret", "data": [1]}', "not a mapping"),
    "two-documents": ('{"a": 1}\n{"a": 2}', "line 2, column 1: Extra data"),
    "etcd-limit": (ETCD.replace('"count"', '"more": true, "count"'), "--limit"),
    "yaml-of-a-pod": ("apiVersion: v1\nkind: Pod\nspec:\n", "--input-format"),
    "yaml-documents": ("a: 1\n---\na: 2\n", "NAME=VALUE", *AS_ENV),
    "words": ("greeting\nhello\n", "--input-format"),
    "env-line": ("A=1\nB C\n", "line 2:", *AS_ENV),
    "env-quote": ("A=1\n\nB='x\n", "line 3: its quote", *AS_ENV),
    "env-rest": ("A='x'y\n", "line 1: its quote", *AS_ENV),
    "latin-1": ("A=1\nB=ü\n".encode("latin-1"), "UTF-8 at line 2"),
    "no-text": (b"\x7fELF\x02\x01\0\0\xff", "UTF-8 at line 1"),
    "half-a-pair": ('{"a": "\\ud800"}', "key a: an unpaired surrogate"),
    "too-large": (json.dumps({"a": "x" * (VALUE_BYTES_MAX + 1)}), "1048577 bytes"),
    "no-name": ('{"": "x"}', "key : the key is empty"),
}


@cases("variant", REJECTED, quick=3)
def test_invalid_file_is_reported_and_nothing_is_written(
    server: RunningServer, run_import: RunImport, capsys: Captured, variant: str
) -> None:
    content, reason, *flags = REJECTED[variant]
    text = content if isinstance(content, bytes) else content.encode()
    assert run_import(server, text, *flags) == ExitCode.FAILURE
    assert reason in capsys.readouterr().err
    assert stored_values(server) == {}


def test_import_and_diff_agree(server: RunningServer, tmp_path: Path, capsys: Captured) -> None:
    url = url_of(server)
    file = tmp_path / "settings"
    file.write_bytes(SAMPLES["a.toml"][0].encode())
    argv = [str(file), "--prefix", "app/", "--input-format", "toml", "--url", url]
    assert main(["import", *argv]) == ExitCode.OK
    assert main(["diff", *argv]) == ExitCode.OK
    with Client(url) as client:
        assert {name: client.get(f"app/{name}") for name in TYPED} == TYPED
    server.put("/v1/kv/app/db/port", b"1")
    capsys.readouterr()
    assert main(["diff", *argv]) == ExitCode.CONFLICT
    assert capsys.readouterr().out.split() == ["differs", "kv", "app/db/port"]


@pytest.mark.parametrize("command", ["import", "apply"])
def test_import_and_apply_store_the_same_values(server: RunningServer, tmp_path: Path, command: str) -> None:
    url = url_of(server)
    file = tmp_path / "a.yaml"
    file.write_text("port: 80\npin: '80'\n")
    argv = [str(file), "--prefix", "app/", "--url", url]
    assert main([command, *argv]) == ExitCode.OK
    assert main(["diff", *argv]) == main(["apply", "--check", *argv]) == ExitCode.OK
    with Client(url) as client:
        assert (client.get("app/port"), client.get("app/pin")) == (80, "80")
        client.set("app/port", "80")
    assert main(["diff", *argv]) == ExitCode.CONFLICT
