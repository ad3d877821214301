"""Selecting, stripping and adding a prefix, and the warnings about input that may be misread."""

import pytest

from kvgossip.cli.watch.run import EnvironmentBuilder
from kvgossip.model.database_names import encode_name, prepend_prefix, strip_prefix
from kvgossip.model.ids import Kind
from tests.api.server import url_of
from tests.cli.in_process import run_in_process


@pytest.fixture
def run(server, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)

    def run(command, code=0, **env):
        done = run_in_process(*command.split(), "--url", url_of(server), env=env)
        assert done.returncode == code, done.stderr
        return done

    return run


@pytest.mark.parametrize(("old", "new"), [("a/", "b/"), ("c/", "c/inner/")])
def test_a_copy_keeps_types_and_ttls(run, server, tmp_path, old, new):
    for name in (old, f"{old}x"):
        server.put(f"/v1/kv/{name}?ttl=900", b"\xff", Content_Type="image/png")
        server.put(f"/v1/mv/{name}?ttl=800", b"one")
        server.put(f"/v1/mv/{name}", b"two")
        server.put(f"/v1/set/{name}?member=m&ttl=700", b"")
        server.put(f"/v1/map/{name}?field=f&ttl=950", b"{}", Content_Type="application/json")
        for kind in ("set", "map"):
            server.call("POST", f"/v1/{kind}/{name}?ttl=850", b"")
    run(f"incr {old}n 5 --ttl 1h")
    run(f"export {old} --to before")
    run(f"export --prefix {old} --strip-prefix --to stripped")
    assert run(f"import stripped --prefix {new}").stderr == ""
    run(f"export {new} --to after")
    expected = (tmp_path / "before").read_text().replace(f'"key": "{old}', f'"key": "{new}').splitlines()
    assert len(expected) == 15
    assert sorted((tmp_path / "after").read_text().splitlines()) == sorted(expected)
    assert run(f"incr {new}n").stdout == "6\n"


@pytest.mark.parametrize("text", ["", '{"op": "put", "key": "", "value": "1"}\n{"op": "put", "key": "b"'])
def test_a_failed_export_copies_nothing(run, tmp_path, text):
    (tmp_path / "cut").write_text(text)
    run("import cut --prefix cut/", code=1)
    assert run("list cut/").stdout == ""


def test_a_copy_keeps_the_names_of_redis_keys():
    for kind in (Kind.KV, Kind.SET):
        for database, start in ((0, b""), (1, b"@kvgossip-db/1/")):
            for rest in (b"", b"x", b"\xff", b"\0", "\ufffd".encode(), b"@kvgossip-db/2/x"):
                stripped = strip_prefix(kind, start + b"a:", encode_name(kind, database, b"a:" + rest))
                copied = prepend_prefix(kind, start + b"b:", stripped)
                assert copied == encode_name(kind, database, b"b:" + rest)


def test_the_prefix_flag_equals_the_argument_and_reads_no_variable(run):
    run("set p/1 v")
    run("set q/1 v")
    assert run("list --prefix p/").stdout == run("list p/ --prefix").stdout == "p/1\n"
    assert run("list", KVGOSSIP_PREFIX="p/").stdout == run("list").stdout
    for command in ("list", "export", "watch"):
        assert "one prefix" in run(f"{command} p/ --prefix q/", code=2).stderr
        run(f"{command} --prefix", code=2)
        assert "is empty" in run(f"{command} --prefix=", code=2).stderr
    assert "needs a PREFIX" in run("export --strip-prefix", code=2).stderr


def test_ttl_never_overrides_the_expiry_of_a_copied_key(run, server, tmp_path):
    run("set never v --ttl 1h")
    (tmp_path / "key").write_text(run("get never -o json").stdout)
    for command in ("set never v", "put never key --from-json"):
        run(f"{command} --ttl never")
        assert "kv-expires" not in server.get("/v1/kv/never").headers
    run("set never v --ttl never --keep-alive", code=2)


def test_an_etcd_v2_dump_is_read_as_settings_only_on_request(run, tmp_path):
    (tmp_path / "in").write_text('{"action": "get", "node": {"dir": true, "nodes": []}}')
    assert "etcd" in run("import in", code=1).stderr
    run("import in --input-format json --dry-run")


def test_run_warns_once_of_a_prefix_without_keys(capsys):
    builder = EnvironmentBuilder(upcase=False)
    for _ in range(2):
        builder.build({"ap/": [], "app/": [{"key": "app/a", "value": "1"}]})
    (warning,) = capsys.readouterr().err.splitlines()
    assert "with ap/" in warning


def test_run_accepts_a_later_prefix_without_overrides(capsys):
    EnvironmentBuilder(upcase=False).build({"app/": [{"key": "app/a", "value": "1"}], "hosts/a/": []})
    assert capsys.readouterr().err == ""
