"""A flat file is read as .env, unless that would misread it."""

import pytest

from kvgossip.cli.terminal.exit_code import CommandError
from tests.formats.reading import ENCODINGS, assert_values, read


@pytest.mark.parametrize(
    ("name", "content", "expected", "notice"),
    [
        ("a.toml", "A=x\nB=[1]\n", {"A": "x", "B": "[1]"}, "not valid TOML"),
        ("a.toml", "a = 1\na = 2\n", {"a": "2"}, "the last value is used"),
        (
            "a.toml",
            "a = 1_000\nb = 1979-05-27 07:32:00\n",
            {"a": "1_000", "b": "1979-05-27 07:32:00"},
            "--typed: a",
        ),
        ("a.yaml", "a: 80\nb: True\nc:\n", {"a": "80", "b": "True", "c": ""}, "--typed: a, b, c"),
        ("a.yaml", "a: x\na: y\n", {"a": "y"}, "the last value is used"),
        ("a.yaml", "a: x: y\nb: *.txt\n", {"a": "x: y", "b": "*.txt"}, "not valid YAML"),
        ("a.yaml", "a.json: '[1]'\n", {"a.json": [1]}, ""),
        ("a.json", "a: x\n", {"a": "x"}, "read as .env"),
        ("a.properties", "a=C:\\users\n", {"a": "C:\\users"}, "read as .env"),
        ("a.properties", "export A='x'\n", {"A": "x"}, "read as .env"),
        ("a.cfg", "a='x'\nb.c=y # z\n", {"a": "x", "b.c": "y"}, ""),
        ("a.cfg", '[{"key": "a", "flags": 0, "value": "eA=="}]', {"a": "x"}, ""),
        ("a.env", "a=1\n[b]\nc=2\n", {"a": "1", "c": "2"}, "skipped"),
        ("stdin", "A=1\nb.c=x # y\n", {"A": "1", "b.c": "x"}, "properties syntax at line 2"),
        ("stdin", "a=C:\\users\\\n", {"a": "C:\\users\\"}, "properties syntax at line 1"),
        ("stdin", "a=1\nb=\\\\files\\shop\n", {"a": "1", "b": "\\\\files\\shop"}, "--input-format"),
        ("stdin", "a=D:\\x\\\nb=1\n", {"a": "D:\\x\\", "b": "1"}, "properties syntax at line 1"),
        ("stdin", "a.b=80 # c\n", {"a.b": "80"}, "properties syntax at line 1"),
        ("stdin", 'a="\\u00e9"\n', {"a": "\\u00e9"}, "toml syntax at line 1"),
        ("stdin", "a: [x] y\n", {"a": "[x] y"}, "yaml syntax at line 1"),
    ],
)
def test_file_gives_the_keys_of_0_4_0(
    name: str, content: str, expected: dict[str, object], notice: str
) -> None:
    for saved in (content, *(encode(content) for encode in ENCODINGS.values())):
        assert_values(read(name, saved), expected)
    assert notice in "\n".join(read(name, content).notices)


@pytest.mark.parametrize(
    ("name", "content", "expected"),
    [
        ("a.yaml", "A: &b 1\nC: *b\n", {"A": 1, "C": 1}),
        ("a.yaml", "a: [1]\nb: 2\n", {"a": [1], "b": 2}),
        ("a.yaml", "a: null\n", {"a": None}),
        ("a.toml", "a.b = 1\n", {"a/b": 1}),
        ("a.properties", "A=x\\:y\n", {"A": "x:y"}),
    ],
)
def test_syntax_that_env_lacks_is_parsed(name: str, content: str, expected: dict[str, object]) -> None:
    assert_values(read(name, content), expected)


@pytest.mark.parametrize(
    ("name", "content"),
    [("a.yaml", "a: [1\n"), ("a.toml", "a = [1\n"), ("a.properties", "a=x\\:y\nb=C:\\users\n")],
)
def test_damaged_file_is_not_read_as_env(name: str, content: str) -> None:
    with pytest.raises(CommandError, match=name):
        read(name, content)
