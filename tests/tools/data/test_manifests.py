"""``kvgossip import`` of Kubernetes manifests: all of YAML, other kinds, conflicts and limits."""

import json
import resource
import subprocess
import sys
from pathlib import Path

import pytest
import yaml

from kvgossip.terminal.exit_code import CommandError, ExitCode
from tests.api.server import RunningServer, url_of
from tests.cli.commands import Captured
from tests.cli.processes import ROOT
from tests.formats.reading import assert_values, read
from tests.node_fixtures import server_per_test
from tests.suites import cases, slow
from tests.tools.data.contents import import_as, stored_values

server = server_per_test


HEAD = "apiVersion: v1\nkind: ConfigMap\nmetadata:\n  name: web\n"
DEPLOYMENT = "apiVersion: apps/v1\nkind: Deployment\nmetadata: {name: web}\nspec:\n  replicas: 2\n"
SECRET = 'apiVersion: v1\nkind: "Secret"\ntype: "Opaque"\nmetadata: {name: web}\n'

ACCEPTED = {
    "scalars": (HEAD + "data: {a: 1.10, b: no, c: 010, d: , 5: 'null'}", "1.10|no|010||null"),
    "folded": (HEAD + "data:\n  a: >-\n    one\n    two\n", "one two"),
    "next-line": (HEAD + "data:\n  a:\n    text\n", "text"),
    "quoted-type": (SECRET + "stringData:\n  a: b\n", "b"),
    "wrapped-base64": (SECRET + "data:\n  a: |\n    aGVsbG8g\n    d29ybGQ=\n", "hello world"),
    "aliases": (HEAD + "data:\n  a: &x one\n  b: *x\n", "one|one"),
    "merge": (HEAD + "  labels: &base {a: one, b: two}\ndata:\n  b: own\n  <<: *base\n", "one|own"),
    "tags": (HEAD + "data:\n  a: !!str 1\n  b: !!binary aGk=\n", "1|hi"),
    "null-data": (HEAD + "binaryData: null\ndata:\n  a: b\n", "b"),
    "directive": ("%YAML 1.1\n---\n" + HEAD + "data:\n  a: b\n...\n---\n# empty\n", "b"),
    "flow": ("{apiVersion: v1, kind: ConfigMap, data: {a: b}}", "b"),
    "indented": ("  " + (HEAD + "data:\n  a: b").replace("\n", "\n  "), "b"),
    "tab-in-block": (HEAD + "data:\n  a: |\n    \tb\n", "\tb\n"),
    "control-character": (HEAD + "data:\n  a: \x1b[1m\n", "\x1b[1m"),
    "template-in-metadata": (HEAD + "  namespace: {{ .Release.Namespace }}\ndata:\n  a: b\n", "b"),
    "cr": ((HEAD + "data:\n  a: |\n    b\n").replace("\n", "\r"), "b\n"),
}


@pytest.mark.parametrize("case", ACCEPTED)
def test_ordinary_yaml_is_read(case: str) -> None:
    content, values = ACCEPTED[case]
    bodies = [value.body.decode() for _, (value,), _ in read("file.yaml", content).keys]
    assert sorted(bodies) == sorted(values.split("|"))


NOTICES = {
    "other-kinds": (f"{DEPLOYMENT}---\n{HEAD}data: {{a: b}}\n---\n{DEPLOYMENT}", "imported: Deployment (2)"),
    "repeated": (HEAD + "data:\n  a: first\n  a: b\n", "used: a"),
    "both-fields": (HEAD + "data: {a: b}\nbinaryData: {a: eA==}\n", "data is used: a"),
    "late-merge": (HEAD + "data:\n  a: b\n  <<: {a: merged}\n", "kubectl reads another value"),
    "two-merges": (HEAD + "data:\n  <<: {a: b}\n  <<: {a: c}\n", "kubectl reads another value"),
    "last-block": (HEAD + "data:\n  a: |\n    b", "no final newline: a\n"),
    "wrong-field": (HEAD + "data: {a: b}\nstringData: {c: d}\n", "stringData of ConfigMap web"),
}


@cases("case", NOTICES, quick=2)
def test_skipped_content_is_reported(case: str) -> None:
    content, message = NOTICES[case]
    file = read("file.yaml", content)
    assert message in "".join(f"{notice}\n" for notice in file.notices)
    assert_values(file, {"a": "b"})


def config_map(namespace: str, value: str) -> str:
    return f"---\n{HEAD}  namespace: {namespace}\ndata:\n  db: {value}\n"


@pytest.mark.slow
@pytest.mark.parametrize("as_json", [False, True])
@pytest.mark.parametrize(
    ("second", "resource_name", "qualified"),
    [
        (config_map("dev", "two"), "ConfigMap dev/web", "dev/configmap/web/db"),
        (f"---\n{SECRET}stringData: {{db: two}}\n", "Secret web", "default/secret/web/db"),
    ],
    ids=["namespaces", "kinds"],
)
def test_conflict_is_rejected_until_a_flag_resolves_it(
    server: RunningServer,
    tmp_path: Path,
    capsys: Captured,
    second: str,
    resource_name: str,
    qualified: str,
    as_json: bool,
) -> None:
    content = config_map("prod", "one") + second
    run_import = import_as(tmp_path / ("file" if as_json else "file.yaml"))
    if as_json:
        content = json.dumps({"apiVersion": "v1", "kind": "List", "items": list(yaml.safe_load_all(content))})
    assert run_import(server, content) == ExitCode.FAILURE
    message = capsys.readouterr().err
    assert all(
        part in message
        for part in ("web/db", "ConfigMap prod/web", resource_name, "--qualify", "--last-wins")
    )
    assert stored_values(server) == {}
    assert run_import(server, content, "--qualify") == ExitCode.OK
    assert stored_values(server) == {"prod/configmap/web/db": "one", qualified: "two"}
    assert run_import(server, content, "--last-wins") == ExitCode.OK
    assert "used: web/db" in capsys.readouterr().err
    assert stored_values(server)["web/db"] == "two"


def test_equal_values_do_not_conflict() -> None:
    assert_values(read("file.yaml", config_map("prod", "one") + config_map("dev", "one")), {"web/db": "one"})


REJECTED = {
    "syntax": (HEAD + "data:\n  a: b: c\n", "YAML at line 6"),
    "no-separator": (HEAD + "data: {a: b}\n" + HEAD + "data: {c: d}\n", "the field data twice"),
    "nested": (HEAD + "data:\n  a: {b: c}\n", "not a string"),
    "null": (HEAD + "data:\n  a: null\n", "not a string"),
    "tag": (HEAD + "data:\n  a: !vault x\n", "a YAML tag"),
    "python-tag": (HEAD + "data:\n  a: !!python/name:os.getcwd ''\n", "a YAML tag"),
    "recursive-alias": (HEAD + "data: &x {a: *x}\n", "an alias at line 5"),
    "zero-byte": (HEAD + "data:\n  a: b\0\n  c: d\n", "zero byte"),
    "no-kind": (HEAD + "---\na: b\n", "without a kind"),
    "same-resource": (config_map("a", "1") + config_map("a", "2"), "written: --last-wins"),
}


@pytest.mark.parametrize("case", REJECTED)
def test_invalid_manifest_is_rejected(capsys: Captured, case: str) -> None:
    content, message = REJECTED[case]
    with pytest.raises(CommandError) as raised:
        read("file.yaml", content)
    assert (raised.value.code, message in f"{capsys.readouterr().err}{raised.value}") == (
        ExitCode.FAILURE,
        True,
    )


def chain(first: str, link: str, count: int) -> str:
    """Anchors that each refer to the one before, where ``link`` has an ``@``."""
    links = [f"x{index}: &a{index} {link.replace('@', f'*a{index - 1}')}\n" for index in range(1, count)]
    return f"{HEAD}x0: &a0 {first}\n{''.join(links)}"


BOMBS = {
    "lists": (lambda: chain("[a]", "[@, @, @, @]", 40), "aliases that expand"),
    "merges": (lambda: chain("{a: b}", "{<<: [@, @], c: [@, @]}", 40), "aliases that expand"),
    "long-value": (lambda: chain("x" * 1_000_000, "[@, @]", 12), "aliases that expand"),
    "deep": (lambda: f"{HEAD}data: {'[' * 1_000_000}", " nest"),  # a recent libyaml has a limit too
    "deep-by-aliases": (lambda: chain("a", f"{'[' * 150}@{']' * 150}", 20), "nested more than 200 levels"),
}


def limit_resources() -> None:
    resource.setrlimit(resource.RLIMIT_AS, (512 << 20, 512 << 20))
    resource.setrlimit(resource.RLIMIT_CPU, (20, 20))


@pytest.mark.slow
@pytest.mark.linux
@pytest.mark.parametrize("case", [case if case == "lists" else slow(case) for case in BOMBS])
def test_yaml_bomb_is_rejected_in_bounded_memory_and_time(server: RunningServer, case: str) -> None:
    make, message = BOMBS[case]
    argv = [sys.executable, "-m", "kvgossip", "import", "--input-format", "yaml", "--url", url_of(server)]
    done = subprocess.run(
        argv, input=make(), capture_output=True, text=True, cwd=ROOT, preexec_fn=limit_resources
    )
    assert (done.returncode, message in done.stderr) == (ExitCode.FAILURE, True), done.stderr


@pytest.mark.slow
def test_only_a_yaml_file_loads_pyyaml(server: RunningServer, tmp_path: Path) -> None:
    script = (
        "import sys; from kvgossip.cli.main import main; main(sys.argv[1:]); print('yaml' in sys.modules)"
    )
    for name, content, is_loaded in (
        ("a.env", "A=1\n", "False"),
        ("a.yaml", HEAD + "data: {a: b}\n", "True"),
    ):
        file = tmp_path / name
        file.write_text(content)
        argv = [sys.executable, "-c", script, "import", str(file), "--url", url_of(server)]
        assert subprocess.run(argv, capture_output=True, text=True, cwd=ROOT).stdout.split()[-1] == is_loaded
