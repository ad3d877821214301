"""Recognition of the native format, and the notice for a line that may be settings instead."""

import pytest

from kvgossip.api.batches.shorthand_line import ShorthandLine
from kvgossip.formats.own_output import EXPORT_FIELDS, READ_AS_ONE_KEY
from kvgossip.formats.parsed import FORMATS
from kvgossip.terminal.exit_code import CommandError
from tests.formats.reading import read

AMBIGUOUS = b'{"key": "a", "value": "b"}'


def test_export_fields_are_those_of_a_batch_line() -> None:
    assert set(ShorthandLine.__struct_encode_fields__) == EXPORT_FIELDS


def test_ambiguous_line_gets_a_notice_in_a_configuration_file(capsys: pytest.CaptureFixture[str]) -> None:
    assert read("stdin", AMBIGUOUS) is None
    assert capsys.readouterr() == ("", "")
    assert read("a.json", AMBIGUOUS) is None
    assert capsys.readouterr() == ("", f"kvgossip: a.json: {READ_AS_ONE_KEY}\n")


@pytest.mark.parametrize("file_format", [None, *FORMATS])
@pytest.mark.parametrize(
    ("name", "text"),
    [
        ("keys.CSV", "key name,value\n"),
        ("stdin", "key,value\nhost,db1\n"),
        ("stdin", '"key";"value"\n'),
        ("keys.txt", "url,http://db1?a=1\n"),
    ],
)
def test_csv_is_refused_with_any_format(name: str, text: str, file_format: str | None) -> None:
    with pytest.raises(CommandError, match="CSV, which kvgossip does not read"):
        read(name, text, explicit_format=file_format)


@pytest.mark.parametrize("text", ["hosts=a,b", "hosts a,b", "hosts:a,b", "a,b = 1", "a,b: 1"])
def test_a_setting_with_a_comma_is_not_csv(text: str) -> None:
    assert len(read("app.properties", text).keys) == 1
