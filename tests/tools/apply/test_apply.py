"""``kvgossip apply`` writes exactly the differences between files and a prefix."""

import io
import json
import os
import shlex
from functools import partial
from pathlib import Path
from time import time

import pytest

from kvgossip import Client
from kvgossip.cli.main import main
from kvgossip.client.http import distance
from kvgossip.config import VALUE_BYTES_MAX
from kvgossip.model.ids import name_of
from kvgossip.terminal.exit_code import CommandError, ExitCode
from kvgossip.tools.apply import writer as apply_writer
from kvgossip.tools.apply.writer import ConditionalWriter
from kvgossip.tools.remote import guards
from tests.api.server import memory_node, serving, url_of
from tests.lab.partition.nodes import running_cluster
from tests.node_fixtures import server_per_test
from tests.security.accounts import token, write_accounts
from tests.suites import cases
from tests.waiting import until

server = server_per_test


@pytest.fixture
def apply(server, tmp_path, monkeypatch, capsys):
    """Run the command in ``tmp_path``, check its exit code, and return its output."""
    monkeypatch.chdir(tmp_path)

    def apply(arguments, code=ExitCode.OK, prefix="app/", nodes=(server,)):
        urls = ",".join(map(url_of, nodes))
        actual = main(["apply", *arguments.split(), "--prefix", prefix, "--url", urls])
        output = capsys.readouterr()
        assert actual == code, output
        return output

    return apply


def write(name, text):
    Path(name).parent.mkdir(parents=True, exist_ok=True)
    Path(name).write_text(text)


def stored(server, field="value"):
    return {item["key"]: item[field] for item in server.get("/v1/kv?prefix=&values").json()["items"]}


def statuses(output):
    return {change["key"]: change["status"] for change in json.loads(output.out)["changes"]}


def answer_prompt(monkeypatch, answer, meanwhile=lambda: None):
    class Terminal(io.StringIO):
        def isatty(self):
            return True

        def readline(self):
            meanwhile()
            return answer

    monkeypatch.setattr("sys.stdin", Terminal())


@pytest.fixture
def drift(apply, server):
    """Make ``a.env`` differ from the node by one key of each action, and return the node's keys."""
    write("a.env", "same=1\nchanged=1\ngone=1\n")
    apply("a.env")
    write("a.env", "same=1\nchanged=2\nadded=2\n")
    return stored(server)


def test_only_differences_are_written(apply, server, drift):
    before = stored(server, "etag")
    output = apply("a.env")
    assert output.out == "add\tapp/added\nchange\tapp/changed\n"
    assert "has 1 key" in output.err
    assert "undo" not in output.err
    assert stored(server) == drift | {"app/added": "2", "app/changed": "2"}
    after = stored(server, "etag")
    assert after["app/same"] == before["app/same"]
    assert apply("a.env").out == ""
    assert stored(server, "etag") == after


def test_values_keep_their_types_and_names_their_characters(apply, server):
    settings = {"port": 80, "on": True, "list": [1], "empty": "", "a b?#%é": "x", "..": "y"}
    write("a.json", json.dumps({"db": settings}))
    apply("a.json")
    with Client(url_of(server)) as client:
        assert {name: client.get(f"app/db/{name}") for name in settings} == settings
    apply("a.json --prune --check")


def test_dry_run_and_check_write_nothing(apply, server, drift):
    assert apply("a.env --prune --dry-run").out == apply("a.env --prune --check", ExitCode.CONFLICT).out
    assert "change\tapp/changed\n  - 1\n  + 2\n" in apply("a.env --dry-run --diff").out
    changes = json.loads(apply("a.env --prune --dry-run -o json").out)["changes"]
    assert changes[-1] == {"action": "delete", "key": "app/gone", "status": "planned"}
    added = json.loads(apply("a.env --dry-run --diff -o json").out)["changes"][0]
    assert (added["old"], added["new"]["value"]) == (None, "2")
    assert stored(server) == drift


def test_a_ttl_is_drift(apply, server, drift):
    server.call("POST", "/v1/kv/app/same?ttl=5000")
    assert "change\tapp/same\tremoves the TTL\n" in apply("a.env").out
    apply("a.env --check")


def test_prune_needs_confirmation(apply, server, drift, monkeypatch):
    assert "--yes" in apply("a.env --prune", ExitCode.USAGE).err
    answer_prompt(monkeypatch, "n")
    assert "delete\tapp/gone" in apply("a.env --prune -o json", ExitCode.FAILURE).err
    assert stored(server) == drift


def test_prune_deletes_only_kv_keys_under_the_prefix(apply, server, drift):
    others = ["/v1/kv/apple", "/v1/mv/app/m", "/v1/set/app/s?member=a"]
    for target in others:
        server.put(target, b"")
    apply("a.env --prune --yes")
    assert "app/gone" not in stored(server)
    assert all(server.get(target).status < 300 for target in others)


@pytest.mark.parametrize(
    ("name", "text"), [("a.env", ""), ("a.yaml", "# nothing\n"), ("a.json", "{}"), ("README.md", "text")]
)
def test_prune_refuses_an_empty_source(apply, server, drift, name, text):
    write(f"config/{name}", text)
    assert "no keys" in apply("config --prune --yes", ExitCode.FAILURE).err
    assert stored(server) == drift


@pytest.mark.parametrize("prefix", ["app", "app/*", "app/\r"])
def test_a_doubtful_prefix_is_refused(apply, prefix):
    apply("a.env --prune --yes", ExitCode.USAGE, prefix)


def test_keys_without_a_prefix_are_written_but_never_pruned(server, tmp_path):
    (tmp_path / "a.env").write_text("host=db1")
    command = ["apply", str(tmp_path / "a.env"), "--no-prefix", "--url", url_of(server)]
    assert main([*command, "--prune", "--yes"]) == ExitCode.USAGE
    assert main(command) == ExitCode.OK
    assert stored(server) == {"host": "db1"}


def test_keys_that_change_after_the_plan_are_left_alone(apply, server, drift, monkeypatch):
    def interfere():
        server.put("/v1/kv/app/added", b"theirs")
        server.call("POST", "/v1/kv/app/changed?add=5")
        server.put("/v1/kv/app/gone", b"theirs")
        server.put("/v1/kv/app/later", b"theirs")

    answer_prompt(monkeypatch, "y", interfere)
    output = apply("a.env --prune -o json", ExitCode.CONFLICT)
    assert list(statuses(output).values()) == ["conflict"] * 3
    assert "app/gone: changed" in output.err
    assert list(stored(server).values()) == ["theirs", "6", "theirs", "theirs", "1"]


def test_the_same_change_by_another_client_is_no_conflict(apply, drift, monkeypatch):
    answer_prompt(monkeypatch, "y", lambda: apply("a.env --prune --yes"))
    assert set(statuses(apply("a.env --prune -o json")).values()) == {"unchanged"}


@pytest.mark.parametrize(
    ("error", "code", "status"),
    [
        (CommandError("the disk is full", ExitCode.UNHEALTHY), ExitCode.UNHEALTHY, "failed"),
        (KeyboardInterrupt(), ExitCode.INTERRUPTED, "planned"),
    ],
)
def test_a_partial_run_is_reported_and_deletes_nothing(
    apply, server, drift, monkeypatch, error, code, status
):
    send = ConditionalWriter._send

    def send_or_fail(writer, client, pair):
        if name_of(pair.key) == b"app/changed":
            raise error
        return send(writer, client, pair)

    monkeypatch.setattr(apply_writer, "REQUESTS_IN_FLIGHT", 1)
    monkeypatch.setattr(ConditionalWriter, "_send", send_or_fail)
    output = apply("a.env --prune --yes -o json", code)
    assert statuses(output) == {"app/added": "written", "app/changed": status, "app/gone": "planned"}
    assert "2 changes" in output.err
    assert stored(server) == drift | {"app/added": "2"}


def switch_history_on(server, prefix):
    since_ms = server.put(f"/v1/history/kv?prefix={prefix}&keep=1d", b"").json()["policy"]["since_ms"]
    until(lambda: time() * 1_000 > since_ms + 2, "a later millisecond")


def test_the_printed_revert_undoes_the_run(apply, server, drift):
    switch_history_on(server, "app/")
    command = apply("a.env --prune --yes").err.partition("to undo: kvgossip ")[2]
    assert main([*shlex.split(command), "--yes"]) == ExitCode.OK
    assert stored(server) == drift


def test_writes_without_history_are_pointed_out(apply, server, drift):
    switch_history_on(server, "app/changed")
    assert "2 writes" in apply("a.env --prune --yes").err


def test_files_in_a_directory_are_named_by_their_paths(apply, server):
    write("config/db/main.yaml", "primary:\n  host: db1\n")
    write("shared/web.toml", "port = 80\n")
    Path("config/linked").symlink_to("../shared")
    for name in (".git/a.env", ".env", "motd", "a.bin"):
        write(f"config/{name}", "a=b")
    notes = apply("config").err
    assert "config/motd" in notes
    assert "config/.env" in notes
    parsed = {"app/db/main/primary/host": "db1", "app/linked/web/port": "80"}
    assert stored(server) == parsed
    apply("config --all-files")
    assert stored(server) == parsed | {"app/motd": "a=b", "app/a.bin": "a=b"}
    apply("config --all-files --check")


def test_a_collision_names_both_files(apply, server):
    write("base.yaml", "port: 1\nhost: a\n")
    write("prod.yaml", "host: b\n")
    error = apply("base.yaml prod.yaml", ExitCode.FAILURE).err
    assert "base.yaml (line 2, key host) and in prod.yaml (line 1, key host)" in error
    assert stored(server) == {}
    apply("base.yaml prod.yaml --last-wins")
    assert stored(server) == {"app/host": "b", "app/port": "1"}


def test_last_wins_lets_a_null_and_a_mapping_replace_each_other(apply, server):
    write("base.yaml", "probe: {path: /up}\nprobes: 1\nlimits: null\n")
    write("prod.yaml", "probe: null\nlimits: {cpu: 2}\n")
    apply("base.yaml prod.yaml --last-wins")
    assert stored(server) == {"app/probe": "null", "app/probes": "1", "app/limits/cpu": "2"}


@pytest.mark.parametrize(
    "damage",
    [
        lambda: write("config/z.yaml", "a: [1\n"),
        lambda: write("config/z.json", '{"op": "put", "kind": "kv", "key": "a", "value": "b"}\n'),
        lambda: write("config/z", "x" * (VALUE_BYTES_MAX + 1)),
        lambda: Path("config/z").symlink_to("missing"),
        lambda: Path("config/z").symlink_to("."),
    ],
    ids=["syntax", "export", "too-large", "dangling-link", "link-cycle"],
)
def test_one_bad_file_prevents_all_writes(apply, server, drift, damage):
    write("config/a.env", "a=1\n")
    damage()
    assert "config/z" in apply("config --all-files --prune --yes", ExitCode.FAILURE).err
    assert stored(server) == drift


@pytest.fixture
def tree(apply, server):
    """Apply a directory, then remove one key from it. Return the keys that should survive ``--prune``."""
    write("config/web.yaml", "port: 80\nold: 1\n")
    write("config/db/secrets.yaml", "password: x\n")
    write("config/site.crt", "text")
    apply("config --all-files")
    write("config/web.yaml", "port: 80\n")
    return set(stored(server)) - {"app/web/old"}


def replace_secrets(make):
    os.remove("config/db/secrets.yaml")
    make("config/db/secrets.yaml")


@pytest.mark.slow
@cases(
    ("damage", "flags"),
    [
        (partial(write, text=""), "--all-files"),
        (partial(write, text="\n"), "--all-files"),
        (partial(write, text="# generated\n"), "--all-files"),
        (partial(os.symlink, os.devnull), "--all-files"),
        (lambda _: None, "--all-files"),
        (lambda _: write("config/db/.gitkeep", ""), "--all-files"),
        (partial(write, text="password: x\n"), ""),
        (partial(write, text="a: [\n"), "--all-files --exclude secrets.*"),
        (partial(write, text="a: [\n"), "--all-files --exclude config/db/"),
        (partial(os.symlink, "missing"), "--all-files --exclude db/secrets.yaml"),
    ],
    ids=[
        *("zero-bytes", "blank", "comment", "device", "empty-directory", "only-hidden", "skipped"),
        *("excluded", "excluded-directory", "excluded-link"),
    ],
    quick=3,
)
def test_prune_spares_the_keys_of_what_it_did_not_read(apply, server, tree, damage, flags):
    replace_secrets(damage)
    output = apply(f"config --prune --yes -o json {flags}")
    assert set(stored(server)) == tree
    assert json.loads(output.out)["kept"] == 1
    assert "--force-prune" in output.err
    apply(f"config --force-prune --prune --yes {flags}")
    assert len(stored(server)) == len(tree) - 1


@cases(
    "name",
    ["db.yaml.gpg", "db.conf", "db.yam", "db", "db.yaml~", ".db.yaml", ".db.yaml.swp", "db.yaml.off"],
    quick=3,
)
def test_prune_spares_the_keys_of_a_renamed_file_until_it_is_back(apply, server, name):
    write("m/keep.yaml", "a: 1\n")
    write(f"m/{name}", "pw: x\n")
    server.put("/v1/kv/app/db/pw", b"x")
    assert f"m/{name} is" in apply("m --prune --yes --exclude *.off").err
    assert "app/db/pw" in stored(server)
    write("m/db.yaml", "user: y\n")
    apply("m --prune --yes --exclude *.off")
    assert set(stored(server)) == {"app/keep/a", "app/db/user"}


def test_a_skipped_file_spares_only_the_keys_that_it_may_have_had(apply, server):
    for name in (
        "a.yaml",
        "a.json.gpg",
        "b.yaml",
        "b/e.conf",
        "b/c.yaml",
        "b.md",
        "d.prod.yaml.bak",
        "..data/x",
    ):
        write(f"m/{name}", "k: 1\n")
    for name in ("a", "b/c", "b/e", "d", "data"):
        server.put(f"/v1/kv/app/{name}/old", b"")
    apply("m --prune --yes")
    assert set(stored(server)) == {"app/a/k", "app/a/old", "app/b/k", "app/b/c/k", "app/b/e/old"}


def test_a_skipped_file_is_read_and_pruned_if_it_is_named(apply, server):
    write("m/www.conf", "[www]\nuser = a\n")
    server.put("/v1/kv/app/www/old", b"")
    assert "as a PATH" in apply("m --input-format ini").err
    assert "skipped" not in apply("m m/www.conf --input-format ini --prune --yes").err
    assert stored(server) == {"app/www/user": "a"}


def test_prune_deletes_the_keys_of_a_removed_directory(apply, server, tree):
    replace_secrets(lambda _: os.rmdir("config/db"))
    write("config/d.yaml", "")
    apply("config --prune --yes --all-files")
    assert set(stored(server)) == tree - {"app/db/secrets/password"}


@cases("unread", ["empty.yaml", "empty", "a.yaml --exclude a.yaml", "-"], quick=3)
@cases("prefix", ["app/", "app:"], quick=1)
def test_any_key_may_belong_to_a_named_file_that_has_none(apply, server, monkeypatch, unread, prefix):
    write("a.yaml", "a: 1\n")
    write("b.yaml", "b: 1\n")
    write("empty.yaml", "")
    os.mkdir("empty")
    monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO()))
    apply("a.yaml", prefix=prefix)
    apply(f"b.yaml {unread} --prune --yes", prefix=prefix)
    assert set(stored(server)) == {f"{prefix}a", f"{prefix}b"}


def test_prune_spares_the_keys_of_a_hidden_file_and_of_an_unset_variable(apply, server, monkeypatch):
    write("config/.env", "A=1\nHIDDEN\n")
    monkeypatch.setenv("HIDDEN", "x")
    write("config/db.env", "B=1\nDB_PASSWORD\n")
    monkeypatch.setenv("DB_PASSWORD", "x")
    assert "--from-env" in apply("config", ExitCode.FAILURE).err
    apply("config config/.env --from-env DB_PASSWORD --from-env HIDDEN")
    monkeypatch.delenv("DB_PASSWORD")
    server.put("/v1/kv/app/gone", b"")
    apply("config --prune --yes --from-env DB_PASSWORD")
    assert set(stored(server)) == {"app/A", "app/HIDDEN", "app/db/B", "app/db/DB_PASSWORD"}


@pytest.mark.linux
def test_a_link_to_the_environment_is_not_stored(apply, server, capsys):
    write("config/a.yaml", "a: 1\n")
    os.symlink("/proc/self/environ", "config/notes")
    assert "environment" in apply("config --all-files", ExitCode.FAILURE).err
    main(["load", "config", "app/", "--url", url_of(server)])
    assert "environment" in capsys.readouterr().err
    assert list(stored(server)) == ["app/a.yaml"]


def test_a_key_that_fits_no_path_stops_the_run_before_any_write(apply, server):
    write("a.json", '{"-": 1, "../../billing": 2}')
    assert "use a batch" in apply("a.json", ExitCode.FAILURE).err
    assert stored(server) == {}


def test_a_file_that_blocks_a_directory_names_the_flag_that_excludes_it(apply, server):
    write("config/web.yaml", "port: 80\n")
    write("config/k[8]s/kustomization.yaml", "apiVersion: v1\nkind: Kustomization\nresources: [\n")
    (pattern,) = shlex.split(apply("config", ExitCode.FAILURE).err.partition("add --exclude")[2])
    assert "file: typo" in apply(f"config --exclude {pattern} --exclude typo").err
    assert stored(server) == {"app/web/port": "80"}


@cases("output", ["plain", "json"], quick=1)
@cases(
    "leak",
    [
        lambda: os.symlink("../private/a.yaml", "config/a.yaml"),
        lambda: os.symlink("../private/a.yaml", "config/whole"),
        lambda: os.symlink("../private", "config/linked"),
        lambda: os.symlink(".git/a.yaml", "config/a.yaml"),
        lambda: write("config/a.env", "A=$DB_PASSWORD\nexport DB_PASSWORD\n"),
    ],
    ids=["file", "whole-file", "directory", "hidden", "environment"],
    quick=3,
)
def test_diff_shows_external_values_only_on_request(apply, monkeypatch, leak, output):
    write("config/..2030/web.yaml", "host: public\n")
    os.symlink("..2030", "config/..data")
    os.symlink("..data/web.yaml", "config/web.yaml")
    os.symlink("config", "current")
    leak()
    command = f"current --all-files --from-env DB_PASSWORD -o {output}"
    for secret in ("secret1", "secret2"):
        write("private/a.yaml", f"password: {secret}\n")
        write("config/.git/a.yaml", f"password: {secret}\n")
        monkeypatch.setenv("DB_PASSWORD", secret)
        assert secret in apply(f"{command} --diff-all --dry-run").out
        shown = "".join(apply(f"{command} --diff"))
        assert "secret" not in shown
        assert ("public" in shown) == (secret == "secret1")


@pytest.mark.parametrize(
    ("path", "target", "is_shown"),
    [
        ("g/link", "../d/a.env", False),
        ("g/link", ".hidden/a.env", False),
        ("g/link/", "../d", False),
        ("g/link/a.env", "../d", False),
        ("g/link", "..data/a.env", True),
        ("g/.hidden/a.env", "unused", True),
    ],
)
def test_diff_hides_the_values_of_a_named_link_that_leads_outside(apply, path, target, is_shown):
    for directory in ("d", "g/.hidden", "g/..data"):
        write(f"{directory}/a.env", "A=secret\n")
    os.symlink(target, "g/link")
    assert ("secret" in apply(f"{path} --input-format env --dry-run --diff").out) == is_shown


def test_diff_shows_the_values_of_a_process_substitution(apply):
    reader, writer = os.pipe()
    os.write(writer, b"A=public\n")
    os.close(writer)
    with open(reader):
        assert "public" in apply(f"/dev/fd/{reader} --input-format env --dry-run --diff").out


def test_prune_needs_read_permission_on_the_whole_prefix(apply, tmp_path, monkeypatch):
    write_accounts(tmp_path / "accounts", web=[token("web"), "write app/web/"])
    monkeypatch.setenv("KVGOSSIP_TOKEN", "web")
    write("config/web.yaml", "port: 80\n")
    with serving(memory_node(accounts=tmp_path / "accounts")) as node:
        apply("config", nodes=[node])
        error = apply("config --prune --check", ExitCode.FAILURE, nodes=[node]).err
        assert "'read app/'" in error
        assert "--allow-partial" in error
        apply("config --prune --check --allow-partial", nodes=[node])


def test_a_node_that_may_lack_data_is_refused(apply, server, drift, monkeypatch):
    monkeypatch.setattr(type(server.node), "why_incomplete", "has not copied its data")
    assert "--allow-partial" in apply("a.env", ExitCode.UNHEALTHY).err
    assert stored(server) == drift
    apply("a.env --allow-partial")


def test_a_node_that_is_down_does_not_stop_a_deployment(apply, server):
    write("a.env", "a=1\n")
    with serving(memory_node()) as down:
        pass
    assert url_of(down) in apply("a.env", nodes=[down, server]).err
    assert stored(server) == {"app/a": "1"}
    apply("a.env", ExitCode.UNREACHABLE, nodes=[down, down])


def test_a_node_that_is_not_ready_is_named(apply, server, monkeypatch):
    def find_cut_off(client, name, staleness_s):
        if client.url == url_of(starting):
            raise CommandError("The node is not ready", ExitCode.UNHEALTHY)

    monkeypatch.setattr(apply_writer, "find_cut_off", find_cut_off)
    write("a.env", "a=1\n")
    with serving(memory_node()) as starting:
        assert f"{url_of(starting)}: The node is not ready" in apply("a.env", nodes=[starting, server]).err


def partition(one_side, other_side):
    for servers, others in ((one_side, other_side), (other_side, one_side)):
        names = [other.node.settings.node for other in others]
        rules = json.dumps({"drop_to": names, "drop_from": names, "for_s": 600}).encode()
        for server in servers:
            assert server.call("POST", "/v1/faults", rules).status < 300


def wait_until_all_have(servers, keys):
    def has_keys(server):
        is_fresh = server.get("/v1/kv/a?max-staleness=1&max-wait=0.1").status == 404  # starts anti-entropy
        return is_fresh and server.node.why_incomplete is None and stored(server) == keys

    for server in servers:
        until(partial(has_keys, server), "the node has converged")


@pytest.mark.slow
@cases(("first_count", "second_count"), [(1, 1), (2, 1), (2, 2)], ci=2)
def test_a_rollback_wins_after_a_partition_that_has_just_begun(apply, first_count, second_count):
    write("a.env", "mode=safe\nport=80\n")
    good = {"app/mode": "safe", "app/port": "80"}
    with running_cluster(first_count + second_count, allow_faults=True) as cluster:
        first, last = cluster.nodes[0], cluster.nodes[-1]
        wait_until_all_have(cluster.nodes, {})
        apply("a.env", nodes=[first])
        wait_until_all_have(cluster.nodes, good)
        partition(cluster.nodes[:first_count], cluster.nodes[first_count:])
        last.put("/v1/kv/app/mode", b"risky")
        last.put("/v1/kv/app/debug", b"on")
        last.call("DELETE", "/v1/kv/app/port")
        output = apply("a.env --prune --yes -o json", nodes=[first, last])
        assert statuses(output) == dict.fromkeys(["app/mode", "app/port", "app/debug"], "written")
        assert second_count > 1 or f"{url_of(last)} has not synchronized" in output.err
        for node in cluster.nodes:
            node.call("DELETE", "/v1/faults")
        until(lambda: main(["check", "--url", url_of(first)]) == ExitCode.OK, "the partition has healed")
        wait_until_all_have(cluster.nodes, good)


@pytest.mark.slow
def test_a_node_that_has_synchronized_is_preferred_to_one_that_is_only_behind(apply, monkeypatch):
    def find_cut_off(client, name, staleness_s):  # on a busy machine, a healthy node may need long
        wait_s = 0.1 if client.url == url_of(cut_off) else 15
        return guards.find_cut_off(client, name, staleness_s=staleness_s, wait_s=wait_s)

    monkeypatch.setattr(apply_writer, "find_cut_off", find_cut_off)
    monkeypatch.setattr(apply_writer, "PROBE_TIMEOUT_S", 60)
    write("a.env", "mode=new\n")
    with running_cluster(3, allow_faults=True) as cluster:
        cut_off, *others = cluster.nodes
        cut_off.put("/v1/kv/app/mode", b"old")
        wait_until_all_have(cluster.nodes, {"app/mode": "old"})
        partition([cut_off], others)
        apply("a.env", nodes=cluster.nodes)
        assert (stored(cut_off), stored(others[0])) == ({"app/mode": "old"}, {"app/mode": "new"})
        apply("a.env --check", nodes=cluster.nodes)


def run_command(server, arguments):
    return main([*arguments.split(), "--prefix", "app/", "--url", url_of(server)])


@cases("indent", [None, 2], quick=1)
@cases("settings", [{"key": "a", "value": "b"}, {"session": "new"}], quick=1)
def test_settings_may_have_the_field_names_of_an_export(server, apply, settings, indent):
    write("a.json", json.dumps(settings, indent=indent))
    apply("a.json")
    assert run_command(server, "import a.json --input-format json") == ExitCode.OK
    assert run_command(server, "diff a.json --input-format json") == ExitCode.OK
    assert stored(server) == {f"app/{name}": value for name, value in settings.items()}


@cases("indent", [None, 2], quick=1)
def test_import_says_when_it_reads_an_ambiguous_object_as_one_key(server, apply, capsys, indent):
    write("a.json", json.dumps({"key": "a", "value": "b"}, indent=indent))
    assert run_command(server, "import a.json") == ExitCode.OK
    assert stored(server) == {"app/a": "b"}
    assert "--input-format json" in capsys.readouterr().err


@pytest.mark.parametrize("command", ["import", "diff"])
def test_other_commands_suggest_apply_for_a_directory(server, capsys, command):
    assert run_command(server, f"{command} .") == ExitCode.FAILURE
    assert "kvgossip apply" in capsys.readouterr().err


def test_a_cut_off_url_is_not_probed_again_when_the_other_nodes_fail_too(monkeypatch, tmp_path):
    def probe(planner, node):
        probes.append((node.node_order.first.port, node.timeout_s))
        return CommandError("no", ExitCode.UNREACHABLE)

    probes = []
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(apply_writer.Planner, "_probe", probe)
    monkeypatch.setattr(distance, "measure", lambda urls: None)
    monkeypatch.setattr(distance, "is_silent", lambda url: url.port == 1)
    write("a.env", "mode=new\n")
    assert main(["apply", "a.env", "--no-prefix", "--url", "127.0.0.1:1,127.0.0.1:2"]) == ExitCode.UNREACHABLE
    assert sorted(probes) == [(1, apply_writer.PROBE_TIMEOUT_S), (2, apply_writer.PROBE_TIMEOUT_S), (2, 30)]
