"""Configuration files: paths, types, format detection, collisions and limits."""

import json
from unittest.mock import Mock

import pytest
import yaml
from hypothesis import given, settings
from hypothesis import strategies as st

from kvgossip.config import VALUE_BYTES_MAX
from kvgossip.formats import limits
from kvgossip.terminal.exit_code import CommandError
from kvgossip.terminal.output import escape
from tests.cli.commands import Captured
from tests.formats.reading import ENCODINGS, SAMPLES, assert_values, read
from tests.hypothesis_inputs import examples


@pytest.mark.parametrize("name", SAMPLES)
def test_keys_do_not_depend_on_how_the_file_was_saved(name: str) -> None:
    text, expected = SAMPLES[name]
    for content in (text, text.rstrip(), *(encode(text) for encode in ENCODINGS.values())):
        assert_values(read(name, content), expected)
    assert_values(read(f"{name.upper()}.gz", text), expected)


@pytest.mark.parametrize(
    ("name", "content", "expected"),
    [
        ("stdin", *SAMPLES["a.json"]),
        ("a.yaml", "script: |\n  A=1\n  [b]\n", {"script": "A=1\n[b]\n"}),
        ("a.env", 'A="\n[b]\n"\nDIR=C:\\\\a\\\n', {"A": "\n[b]\n", "DIR": "C:\\\\a\\"}),
        ("stdin", '{"items": [1], "cursor": null}', {"items": [1], "cursor": None}),
        ("stdin", '{"header": {"revision": 1}, "kvs": [1]}', {"header/revision": 1, "kvs": [1]}),
        ("a.cfg", "a=x\nb.c = y\n", {"a": "x", "b.c": "y"}),
        ("a.ini", 'a = b #1\nc = "C:\\temp"\n', {"a": "b #1", "c": '"C:\\temp"'}),
        ("a.cnf", "a='x'\n", {"a": "'x'"}),
        ("a.cfg", "; a comment\na = 'x'\n", {"a": "'x'"}),
        ("a.json", '{"a": 1.10, "b": false, "c": "1"}', {"a": 1.1, "b": False, "c": "1"}),
        ("a.yaml", "a: 80\nb: True\nc:\nd.json: '[1]'\n", {"a": 80, "b": True, "c": None, "d.json": "[1]"}),
        ("a.toml", "a = 1_000\nb.c = true\n", {"a": 1000, "b/c": True}),
        ("a.toml", "a = [\n[1.5, 2],\n[3.5]\n]\n'b.=' = '#'\n", {"a": [[1.5, 2], [3.5]], "b.=": "#"}),
        ("a.properties", "# a\\\nb=\\\n  \\\n  c\\\n\nd=e", {"b": "c", "d": "e"}),
        ("a.toml", "", {}),
        (
            "a.json",
            '// "a\n{"b": {"c": "//d/*,}", /* e\n*/ "f": [1, // g\n],},}',
            {"b/c": "//d/*,}", "b/f": [1]},
        ),
        ("stdin", '/**/{"a": "\\\\"} // "', {"a": "\\"}),
        ("a.yaml", '{"a": 1,}', {"a": 1}),
        ("a.properties", "a\\\r\n  b\\ c = \\\n  #d\\\\\n# e\\\nf\\", {"ab c": "#d\\", "f": ""}),
        (".env.local", "a=b\\:c\n", {"a": "b\\:c"}),
        ("a.yaml", "a: &b {x: 1, y: 2}\nc: {y: 3, <<: *b}\n", {"a/x": 1, "a/y": 2, "c/x": 1, "c/y": 3}),
        (
            "a.yaml",
            "a:\nb: ~\nc: {}\nd: '1'\non: !!str 2",
            {"a": None, "b": None, "c": {}, "d": "1", "on": "2"},
        ),
        ("a.yaml", "{a: 1}\n---\nb: 2\n", {"a": 1, "b": 2}),
        ("a.yaml", "ref:\n  kind: Secret\n", {"ref/kind": "Secret"}),
        ("a.toml", "[[a]]\nb = 1979-05-27T07:32:00Z\n[[a]]\n", {"a": [{"b": "1979-05-27T07:32:00Z"}, {}]}),
        ("a.properties", "a=Grüße\n".encode("latin-1"), {"a": "Grüße"}),
    ],
)
def test_file_gives_these_keys(name: str, content: str | bytes, expected: dict[str, object]) -> None:
    assert_values(read(name, content), expected)


@pytest.mark.parametrize("text", ["no", "ON", "1.10", "0755", "0x1F", "1e3", "22:22", "+49", ".inf", "1_000"])
def test_ambiguous_yaml_scalar_stays_text_with_a_notice(text: str) -> None:
    file = read("a.yaml", f"a: {text}\nb:\n- {text}\nquoted: '{text}'\n")
    assert_values(file, {"a": text, "b": [text], "quoted": text})
    (notice,) = file.notices
    assert notice.endswith("boolean: a, b")


@pytest.mark.parametrize("name", ["a.json", "a.toml"])
def test_numbers_keep_their_digits(name: str) -> None:
    (key,) = read(name, '{"a": 1.10}' if name == "a.json" else "a = 1.10").keys
    assert key.values[0].body == b"1.10"


@pytest.mark.parametrize(("file_format", "dump"), [("json", json.dumps), ("yaml", yaml.safe_dump)])
def test_resource_without_data_is_read_as_settings_on_request(file_format: str, dump) -> None:
    settings = {"apiVersion": "v1", "kind": "KubeletConfiguration", "clusterDNS": ["a"]}
    with pytest.raises(CommandError, match="use --input-format"):
        read(f"a.{file_format}", dump(settings))
    assert_values(read("stdin", dump(settings), explicit_format=file_format), settings)
    config_map = {"apiVersion": "v1", "kind": "ConfigMap", "data": {"a": "b"}}
    assert_values(read("stdin", dump(config_map), explicit_format=file_format), {"a": "b"})


TEXTS = st.text('no01.: \n"\\#é', max_size=4)
VALUES = st.recursive(
    st.none() | st.booleans() | st.integers() | TEXTS,
    lambda values: st.lists(values, max_size=3) | st.dictionaries(TEXTS, values, max_size=3),
    max_leaves=6,
)


@settings(max_examples=examples(50))
@given(VALUES)
def test_a_list_round_trips(value: object) -> None:
    for name, dump in (("a.json", json.dumps), ("a.yaml", yaml.safe_dump)):
        assert_values(read(name, dump({"a": {"b": [value]}})), {"a/b": [value]})


@pytest.mark.parametrize(
    ("name", "content"),
    [
        ("a.yaml", "a:\n  b: x\n\na/b: y\n"),
        ("a.yaml", "a:\n  b: x\n\n  b: y\n"),
        ("a.yaml", "---\na: {b: x}\n---\na: {b: y}\n"),
        ("a.json", '{"a": {\n"b": "x"\n},\n"a/b": "y"}'),
        ("a.toml", '\n"a/b" = "x"\n[a]\nb = "y"\n'),
        ("a.ini", "[a]\nb = x\n[a]\nb = y\n"),
    ],
)
def test_collision_names_the_key(name: str, content: str) -> None:
    lines = "" if name in ("a.json", "a.toml") else " at line 2 and line 4"  # their parsers have no positions
    with pytest.raises(CommandError, match=f"{name} .* a/b .*values{lines},"):
        read(name, content)
    assert_values(read(name, content, last_wins=True), {"a/b": "y"})


LONG_NAME = "n" * 900


@pytest.mark.parametrize(
    ("name", "content", "message"),
    [
        ("a.json", '{"a": [1, {"b": {"c": 1, "c": 2}}]}', "a/1/b/c"),
        ("a.json", f'{{"{LONG_NAME}": {{"b": 1, "b": 2}}}}', f"{LONG_NAME}/b "),
        ("a.toml", f'"{LONG_NAME}/b" = 1\n{LONG_NAME}.b = 2', f"{LONG_NAME}/b "),
        ("a.json", f'{{"a": {{"b": {"[" * 201}{"]" * 201}}}}}', "key a/b/0/0/"),
        ("a.json", '{"a":' * 201 + "1" + "}" * 201, "key a/a/"),
        ("a.toml", f"x = 1\n[a{'.b' * 201}]", "line 2:"),
        ("a.toml", f'[t]\nx = """\n\n"""\n"my name"{".b" * 201} = 1', "line 5:"),
    ],
    ids=["in-a-list", "long-json", "long-toml", "deep-list", "deep-object", "deep-table", "deep-key"],
)
def test_an_error_has_a_line_or_the_full_path(name: str, content: str, message: str) -> None:
    with pytest.raises(CommandError, match=message):
        read(name, content)


@pytest.mark.parametrize(
    ("content", "file_format", "expected"),
    [
        ('[a]\nb = "x"\n', "toml", {"a/b": "x"}),
        ('[a]\nb = "x"\nc = y\n', "ini", {"a/b": '"x"', "a/c": "y"}),
        ("\na=b\\:c\n", "properties", {"a": "b:c"}),
        ("[[a]]\nb = 1\n", "toml", {"a": [{"b": 1}]}),
        ("{a: 1}", "yaml", {"a": 1}),
        ("apiVersion: v1\nkind: ConfigMap\ndata: {a: 1}\n", "yaml", {"a": "1"}),
        ("\na=b\\:c\n", "env", {"a": "b\\:c"}),
        ("\na: &b x\nc: *b\n", "yaml", {"a": "x", "c": "x"}),
        ('\na = "\\u00e9"\n', "toml", {"a": "é"}),
    ],
)
def test_unnamed_format_needs_the_flag(content: str, file_format: str, expected: dict[str, object]) -> None:
    with pytest.raises(CommandError, match=f"is neither JSON.*--input-format.*{file_format}"):
        read("stdin", content)
    assert_values(read("stdin", content, explicit_format=file_format), expected)


@pytest.mark.parametrize(
    ("name", "content", "message"),
    [
        ("a.ini", '[a]\nb = "x"\n', "part of the value: a/b"),
        ("a.ini", "[a]\nb = x ; y\n", "is kept: a/b"),
        ("a.ini", "b = x ; y\n", "--ini-dialect php"),
        ("a.ini", "[a]\nb = x\n  c = y\n", "continues the previous value"),
        ("a.ini", "[DEFAULT]\nb = x\n[a]\n", "other sections: DEFAULT/b"),
        ("a.properties", "a=1\na=2\n", "used: a"),
        ("my.cnf", "[a]\nb = 1\n!includedir conf.d\n", "not read: conf.d"),
        ("a.properties", "a=C:\\\\temp\nb=C:\\temp\n", "in a path: b"),
        ("a.properties", "a=1 \n", "trailing spaces"),
        ("a.yaml", "kind: ConfigMap\ndata: {a: NULL}\n", "kubectl reads another value"),
    ],
)
def test_surprising_value_gets_a_notice(name: str, content: str, message: str) -> None:
    (notice,) = read(name, content).notices
    assert message in notice


REJECTED = {
    "fence.yaml": ("```yaml\na: 1\n```\n", "Markdown code fence"),
    "space.yaml": ("a: 1\nb:\xa02\n", "space at line 2"),
    "nested-space.yaml": ("a:\n  b:\xa02\n", "no-break space"),
    "indent.yaml": ("a:\n\xa0\xa0b: 2\n", "no-break space"),
    "tag.yaml": ("a: !Join [b]\n", "line 1, key a:"),
    "template.yaml": ("a: {{ b }}\n", "not a string"),
    "list.yaml": ("- a\n", "not a mapping"),
    "types.yaml": ("a: 1\na: '1'\n", "different values"),
    "long-key.yaml": (f"{'a' * 600}:\n  {'b' * 600}: 1\n", "line 2, key aaa"),
    "comment.json": ('{/* a\nb */ "a" 1}', "line 2, column 10: Expecting ':'"),
    "open-comment.json": ('{\n/* a\n"a": 1}', "line 2, column 1"),
    "comma.json": ('{"a": [,]}', "line 1, column 8"),
    "empty.json": ("", "write {}"),
    "cloud.cfg": ("a:\n  host: x\n", "--input-format yaml"),
    "export.cfg": ("export A=b\n", "as INI"),
    "quotes.cfg": ("a='x'\n", "as INI"),
    "comment.cfg": ("a=y # z\n", "as INI"),
    "only-comment.json": ("// a\n", "has only comments"),
    "scalar.json": ("1", "a single JSON value"),
    "json-list": ('["a"]\n', "is a JSON list"),
    "json.ini": ('{"a": 1}', "INI at line 1"),
    "consul.cfg": ('[{"key": "a", "flags": 0, "value": "Yg=="}]', "INI at line 1"),
    "tab.yaml": ("a:\n\tb: 1\n", "indent with spaces"),
    "quote.toml": ("a = “b”", "straight ones at line 1"),
    "env.json": ("A=1\n", "JSON at line 1"),
    "env.yaml": ("A=1\n", "not a mapping"),
    "env.toml": ("A=x\n", "not valid TOML"),
    "twice.json": ('{"a": 1, "a": 2}', "--last-wins"),
    "json.properties": ('{\n"a": 1\n}', "no property at line 1"),
    "export.properties": ("a=\\\n 1\nexport A=x\n", "no property at line 3"),
    "number.json": ('{"apiVersion": "v1", "kind": "ConfigMap", "data": {"a": 1}}', "is not a string"),
    "large.json": (json.dumps({"a": ["x" * VALUE_BYTES_MAX]}), "key a: the value is"),
    "deep.json": ('{"a":' * 300 + "1" + "}" * 300, "200 levels"),
    "deep.toml": ("a = " + "[" * 10_000, "200 levels"),
    "dotted.toml": ("a." * 10_000 + "a = 1", "200 levels"),
    "twice.toml": ("a = 1\na = 2", "line 2"),
    "header.ini": ("[a]\n[b\nc = 1\n", "INI at line 2"),
    "conflict.ini": ("[a]\n<<<<<<< HEAD\n", "INI at line 2"),
    "indent.ini": ("[a]\nb\n  c\n", "INI at line 3"),
    "conflict.properties": ("a=1\n<<<<<<< HEAD\n", "merge conflict at line 2"),
    "section.properties": ("a=1\n[b]\n", "no property at line 2"),
    "escape.properties": ("a=1\nb=C:\\users\n", "digits at line 2"),
    "section.env": ("a=1\n[b]\na=2\n", "section header"),
    "nested.env": ("a:\n  b: 1\n", "is nested at line 2"),
}


@pytest.mark.parametrize("name", REJECTED)
def test_invalid_file_is_rejected_with_its_cause(name: str, capsys: Captured) -> None:
    content, message = REJECTED[name]
    with pytest.raises(CommandError, match=name) as raised:
        read(name, content)
    assert message in capsys.readouterr().err + str(raised.value)


@pytest.mark.parametrize(
    ("documents", "expected"),
    [
        (["a: {b: {c: 1}}\nab: 2", "a: null"], {"a": None, "ab": 2}),
        (["a: null", "a: {b: 1}"], {"a/b": 1}),
        (["a: {b: 1}", "a: []", "a: {c: 2}", "a: {d: 3}"], {"a/c": 2, "a/d": 3}),
    ],
)
def test_last_wins_replaces_a_whole_mapping(documents: list[str], expected: dict[str, object]) -> None:
    assert_values(read("a.yaml", "\n---\n".join(documents), last_wins=True), expected)


@pytest.mark.parametrize(
    ("dialect", "written", "value"),
    [
        ("php", "96M; a", "96M"),
        ("php", "a#b$;c", "a#b$;c"),
        ("php", '"a; \\"b\\" \\n" ; c', 'a; "b" \\n'),
        ("php", "'a\\' \"b\" c", "a\\bc"),
        ("php", '"a\n[b]\nc = d"', "a\n[b]\nc = d"),
        ("php", '"C:\\dir\\"', "C:\\dir\\"),
        ("php", "E_ALL & ~E_NOTICE", "E_ALL & ~E_NOTICE"),
        ("mysql", "3307# a", "3307"),
        ("mysql", "a ; b", "a ; b"),
        ("mysql", '"a # \\" b" # c', 'a # " b'),
        ("mysql", "'a\\sb\\d'", "a b\\d"),
        ("mysql", "it's # a", "it's # a"),
    ],
)
def test_ini_dialect_removes_quotes_and_comments(dialect: str, written: str, value: str) -> None:
    text = f"; it's\n[s]\nk = {written}\n  bare\n"
    expected = {"s/k": value, "s/bare": ""}
    for content in (text, text.replace("\n", "\r\n")):
        assert_values(read("a.ini", content, ini_dialect=dialect), expected)
        assert_values(read({"php": "etc/php.ini", "mysql": "my.cnf"}[dialect], content), expected)


def test_ini_dialect_is_detected_only_where_it_is_certain() -> None:
    assert_values(read("a.cnf", "[mysqld]\na = b#c\n"), {"mysqld/a": "b"})
    assert_values(read("a.cnf", "[mysqld]\na = b#c\n", ini_dialect="plain"), {"mysqld/a": "b#c"})
    assert_values(read("a.ini", "[mysql]\na = b#c\n"), {"mysql/a": "b#c"})
    assert_values(read("php.ini", "[a]\nb = it's\n"), {"a/b": "it's"})
    with pytest.raises(CommandError, match=r"line 2.*every quote closed"):
        read("php.ini", "[a]\nb = it's\n", ini_dialect="php")


@pytest.mark.parametrize(
    ("section", "name"),
    [
        *(("PHP", name) for name in ("extension", "zend_extension", "hosts[]")),
        *(("mysqld", name) for name in ("replicate-do-db", "binlog_ignore_db", "loose-plugin-load-add")),
    ],
)
def test_repeated_option_that_accumulates_is_a_list(section: str, name: str) -> None:
    text, key = f"[{section}]\n{name}=a\n", f"{section}/{name}"
    assert_values(read("a.ini", f"{text}{name}=a\n"), {key: "a"})
    assert_values(read("a.ini", f'{text}{name}="b"\n'), {key: ["a", "b"]})
    last = read("a.ini", f"{text}{name}=b\n", last_wins=True)
    assert_values(last, {key: "b"})
    assert [notice.rpartition(": ")[2] for notice in last.notices] == [key]
    with pytest.raises(CommandError, match="different values"):
        read("a.ini", f"{text}port=1\nport=2\n")


def test_section_decides_the_dialect_of_a_file_without_an_extension() -> None:
    file = read("php.ini-production", '[PHP]\na = "b"\nc = Off\n', explicit_format="ini")
    assert_values(file, {"PHP/a": "b", "PHP/c": "Off"})


def test_invalid_plain_file_names_the_dialects() -> None:
    with pytest.raises(CommandError, match=r"line 2: expected .*--ini-dialect mysql$"):
        read("a.cnf", "[client]\nquick # x\n")


SPRING_FILES = {
    "a.yaml": "db: {url: live, pool: 5}\nspring.profiles.active: test\n---\n"
    "spring:\n  config.activate:\n    on-profile: test\ndb.url: scratch\n",
    "old.yaml": "spring: {profiles: [dev, test]}\ndb: {url: scratch}\n---\ndb: {url: live}\n",
    "a.properties": "db/url=live\n#---\nspring.config.activate.on-profile=test\ndb/url=scratch\n",
    "comment.properties": "db/url=live\n! a\n!---\nspring.profiles=test\n# b\n#---\ndb/url=scratch\n",
    "dos.properties": "db/url=live\r\n#---\r\nspring.config.activate.onProfile[0]=test\r\ndb/url=scratch\r\n",
}


@pytest.mark.parametrize("name", SPRING_FILES)
def test_spring_profile_must_be_chosen(name: str) -> None:
    text = SPRING_FILES[name]
    for options in ({}, {"last_wins": True}):
        with pytest.raises(CommandError, match=r"test\. Choose one with --profile"):
            read(name, text, **options)
    others = {"db/pool": 5, "spring.profiles.active": "test"} if name == "a.yaml" else {}
    assert_values(read(name, text, profiles=("default",)), {"db/url": "live", **others})
    assert_values(read(name, text, profiles=("test",)), {"db/url": "scratch", **others})
    with pytest.raises(CommandError, match="--profile tset"):
        read(name, text, profiles=("tset",))


def test_unused_profile_gets_a_notice() -> None:
    text = "spring.profiles.group.live=prod\n#---\nspring.profiles=prod\na=2\n"
    (notice,) = read("a.properties", text, profiles=("default", "prdo")).notices
    assert "profiles: prod" in notice
    assert not read("a.properties", text, profiles=("default", "live", "prod")).notices


def test_override_with_another_spelling_gets_a_notice() -> None:
    text = "max-size=1\nb=1\n#---\nspring.profiles=prod\nmaxSize=2\nb=2\n"
    (notice,) = read("a.properties", text, profiles=("prod",)).notices
    assert notice.endswith(": max-size and maxSize")


@pytest.mark.parametrize(
    ("condition", "applies"),
    [
        ("a & !x", True),
        ("a & x", False),
        ("x, (y | a)", True),
        ("!(a | x)", False),
        ("grouped & included", True),
    ],
)
def test_profile_expression_decides_whether_a_list_is_replaced(condition: str, applies: bool) -> None:
    defaults = {"spring.profiles.group.a": "grouped", "spring.profiles.include": "included"}
    text = "".join(f"{name}={value}\n" for name, value in defaults.items())
    text += f"k[0]=1\nk[1]=2\n#---\nspring.config.activate.on-profile={condition}\nk[0]=3\n"
    items = {"k[0]": "3"} if applies else {"k[0]": "1", "k[1]": "2"}
    assert_values(read("a.properties", text, profiles=("a",)), defaults | items)


@pytest.mark.parametrize(
    "condition",
    ["!a", "'a & b | c'", "(a", "a)", "a &", f"'{'!' * 5_000}a'"],
    ids=lambda condition: condition[:12],
)
def test_invalid_profile_expression_is_rejected(condition: str) -> None:
    with pytest.raises(CommandError, match=r"invalid Spring profile.*line 3"):
        read("a.yaml", f"k: 1\n---\nspring.profiles: {condition}\n", profiles=("a",))


def test_file_of_one_profile_is_read_whole() -> None:
    file = read("a.yaml", "spring: {profiles: dev}\na: 1\n")
    assert_values(file, {"spring/profiles": "dev", "a": 1})
    assert [notice.rpartition(": ")[2] for notice in file.notices] == ["dev"]


@pytest.mark.parametrize(
    ("name", "content"),
    [
        ("a.yaml", "a:\n  b: *Secret\n"),
        ("a.yaml", "a:\n  b: !Secret\n"),
        ("a.yaml", "a:\n  c: \x1b\n  b: !Secret!x y\n"),
        ("a.toml", "a = {Secret = 1, Secret = 2}\n"),
        ("a.env", "A=x\nSecret\n"),
        ("a.json", '[{"key": {"a": "Secret"}}]'),
        ("\x1b[2J.yaml", "a: !b c\n"),
    ],
)
def test_message_has_no_value_or_control_character(name: str, content: str, capsys: Captured) -> None:
    try:
        (message,) = read(name, content).notices
    except CommandError as error:
        message = escape(str(error)) + capsys.readouterr().err
    assert "Secret" not in message
    assert "\x1b" not in message


SMALL_LIMITS = [
    (limits.SIZE, 1_500),
    (limits.LINES, 100),
    (limits.KEYS, 20),
    (limits.VALUES, 100),
    (limits.MAPPINGS, 40),
    (limits.TABLES, 20),
    (limits.EXPANDED, 1_000),
]


@pytest.mark.parametrize(
    ("name", "content", "unit"),
    [
        ("a.env", "A=" + "x" * 2_000, "bytes"),
        ("a.env", "A=1" + "\n" * 200, "lines"),
        ("a.env", 'A="1" ' * 30, "settings"),
        ("a.ini", "[a]\n" + "b=1\n" * 30, "settings"),
        ("php.ini", "b=1\n" * 30, "settings"),
        ("a.properties", "b 1\n" * 30, "settings"),
        ("a.json", json.dumps([{"key": "a", "value": "b"}] * 30), "settings"),
        ("a.json", json.dumps({"a": [0] * 200}), "values"),
        ("a.yaml", f"a: {[0] * 200}", "values"),
        ("a.toml", f"a = {[0] * 200}", "values"),
        ("a.json", json.dumps({"a": [{}] * 45}), "objects"),
        ("a.yaml", f"a: {[{}] * 45}", "objects"),
        ("a.toml", "a." * 30 + "a = 1", "sections"),
        ("a.ini", "".join(f"[{n}]\n" for n in range(30)), "sections"),
        ("a.yaml", "---\n" * 30, "sections"),
        ("a.ini", f"[{'s' * 500}]\na=1\nb=2\nc=3\n", "characters"),
        ("a.yaml", f"{'s' * 500}: {{a: 1, b: 2, c: 3}}", "characters"),
    ],
    ids=lambda argument: argument[:12],
)
def test_limit_names_the_flag_that_lifts_it(
    name: str, content: str, unit: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    for limit, maximum in SMALL_LIMITS:
        monkeypatch.setattr(limit, "maximum", maximum)
    with pytest.raises(CommandError, match=rf"exceeds the limit of [\d,]+ {unit}.*--allow-large"):
        read(name, content)
    assert read(name, content, allows_large=True)


def test_commas_in_json_strings_do_not_count_as_values(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits.VALUES, "maximum", 10)
    assert_values(read("a.json", json.dumps({"a": '",' * 50})), {"a": '",' * 50})


def test_long_section_name_is_not_copied_for_every_key(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits.EXPANDED, "maximum", 10_000)
    with pytest.raises(CommandError, match="2 of 2 keys"):
        read("a.ini", f"[{'s' * 20_000}]\na=1\nb=2\n")


@pytest.mark.parametrize("name", ["a.json", "a.yaml", "a.toml"])
def test_nesting_is_limited_to_200_levels(name: str) -> None:
    def nested(depth: int) -> str:
        return ("a = %s" if name == "a.toml" else '{"a": %s}') % ("[" * depth + "]" * depth)

    assert read(name, nested(200)).keys
    with pytest.raises(CommandError, match="200 levels"):
        read(name, nested(201))


@pytest.mark.slow
def test_long_lines_take_linear_time() -> None:
    """With quadratic parsers, each of these files takes many minutes."""
    with pytest.raises(CommandError, match="line 2"):
        read("a.ini", f"[a]\nb{' ' * 500_000}c\n")
    assert_values(read("a.properties", "a=\\\n" + " b,\\\n" * 200_000), {"a": "b," * 200_000})


def test_lack_of_memory_is_reported(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(json, "loads", Mock(side_effect=MemoryError))
    with pytest.raises(CommandError, match="needs more memory"):
        read("a.json", "{}")
