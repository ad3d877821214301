"""The parser under seeded fuzzing, and the patterns and names that commands take."""

from contextlib import suppress
from random import Random

import pytest

from kvgossip.config import VALUE_BYTES_MAX
from kvgossip.resp.arguments import compile_glob
from kvgossip.resp.parser import COMMAND_BYTES_MAX, INLINE_BYTES_MAX, CommandParser, ProtocolError
from kvgossip.resp.replies import CommandError
from kvgossip.service.keyspace.binary_names import MARKER, escape_name, unescape_name
from tests.resp.port import encode

PIECES = (
    b"*",
    b"$",
    b"\r\n",
    b"\n",
    b"-",
    b"0",
    b"1",
    b"3",
    b"9" * 12,
    b" ",
    b'"',
    b"'",
    b"\\",
    b"get",
    b"\0",
)


def parse(chunks, parser=None):
    """Return all commands and errors. Several chunks are sometimes fed before the parser is polled."""
    parser, found = parser or CommandParser(), []
    with suppress(ProtocolError):
        for index, chunk in enumerate([*chunks, b""]):
            if chunk:
                parser.feed(chunk)
            while index % 3 != 1 or index == len(chunks):
                try:
                    if (command := parser.next()) is None:
                        break
                    found += filter(None, [command])
                except CommandError as error:
                    found.append(str(error))
                    if isinstance(error, ProtocolError):
                        raise
    return found


def split_randomly(rng, data):
    cuts = sorted(rng.randrange(len(data) + 1) for _ in range(rng.choice((1, 5, 50))))
    return [data[start:end] for start, end in zip([0, *cuts], [*cuts, len(data)], strict=True)]


def draw_commands(rng):
    def word():
        return b"".join(rng.choices(PIECES, k=rng.randrange(6)))

    return [[word() for _ in range(rng.randint(1, 4))] for _ in range(rng.randint(1, 5))]


def test_commands_round_trip_however_the_input_is_split():
    for rng in map(Random, range(1_000)):
        commands, parser = draw_commands(rng), CommandParser()
        assert parse(split_randomly(rng, b"".join(encode(*item) for item in commands)), parser) == commands
        assert parser.is_empty
        assert parser.buffered_bytes == 0


def test_a_sole_command_parses_the_same_whole_as_byte_by_byte():
    fast_path_count = 0
    for rng in map(Random, range(600)):
        data = encode(*draw_commands(rng)[0])
        if rng.random() < 0.5:
            at = rng.randrange(len(data) + 1)
            data = data[:at] + rng.choice(PIECES) + data[at + rng.randrange(3) :]
        whole, bytewise = CommandParser(), CommandParser()
        assert parse([data], whole) == parse([bytes([byte]) for byte in data], bytewise), data
        assert whole.last_command_bytes == bytewise.last_command_bytes
        fast_path_count += whole.is_drained
    assert fast_path_count > 100


@pytest.mark.slow
def test_corrupt_input_parses_the_same_however_it_is_split():
    outcomes = set()
    for rng in map(Random, range(4_000)):
        data = bytearray(b"".join(encode(*item) for item in draw_commands(rng)))
        for _ in range(rng.randint(1, 3)):
            at = rng.randrange(len(data) + 1)
            data[at : at + rng.randrange(3)] = rng.choice((*PIECES, rng.randbytes(2)))
        unsplit = parse([bytes(data)])
        assert parse(split_randomly(rng, bytes(data))) == unsplit, data
        outcomes.update(item[:32] for item in unsplit if isinstance(item, str))
    assert len(outcomes) >= 5


@pytest.mark.slow
@pytest.mark.parametrize(
    "large", [[b"x" * (VALUE_BYTES_MAX + 1), b"y"], [b"x" * VALUE_BYTES_MAX] * 17, [b""] * 200_000]
)
def test_a_command_over_a_limit_is_rejected_and_skipped(large):
    data, parser = encode("set", *large) + encode("ping"), CommandParser()
    found = []
    for start in range(0, len(data), 50_000):
        found += parse([data[start : start + 50_000]], parser)
        assert parser.buffered_bytes < (1 << 16 if found else COMMAND_BYTES_MAX + 2 * VALUE_BYTES_MAX)
    assert "limit" in found[0]
    assert found[1:] == [[b"ping"]]


@pytest.mark.parametrize(
    ("data", "expected"),
    [
        (b"  set  a\t b \r\n\r\nping\n", [[b"set", b"a", b"b"], [b"ping"]]),
        (b'set "a b" "\\x41\\n\\"" \'it\\\'s\' ""\n', [[b"set", b"a b", b'A\n"', b"it's", b""]]),
        (b"*0\r\n*-1\r\nping\n", [[b"ping"]]),
        (b'set "a"b\n', "unbalanced quotes"),
        (b"x" * INLINE_BYTES_MAX, "too big inline request"),
        (b"*3000000000\r\n", "invalid multibulk length"),
        (b"*1\r\n$2000000000\r\n", "invalid bulk length"),
        (b"*1\r\n$1\r\nab\r\n", "declared length"),
        (b"*1\r\n:1\r\n", "expected '$', got ':'"),
        (b"PUT /v1/kv/a HTTP/1.1\r\n\r\nflushall\r\n", "API port"),
        (b"Host: a\r\n", "API port"),
    ],
    ids=lambda value: repr(value)[:30],
)
def test_inline_commands_and_malformed_frames(data, expected):
    found = parse([data])
    assert found == expected if isinstance(expected, list) else len(found) == 1 and expected in found[0]


def test_a_pattern_with_many_stars_does_not_backtrack():
    assert not compile_glob(b"a*" * 100 + b"b")(b"a" * 1_024)


def test_every_name_has_one_stored_form_and_that_is_text():
    names = [b"", b"a", "ü".encode(), b"\xff", MARKER, MARKER + b"!", MARKER + b"YQ==", MARKER + b"_w"]
    names += [escape_name(name) for name in names]
    for name in {*names, *map(escape_name, names)}:
        assert unescape_name(escape_name(name)) == name
        assert escape_name(name).decode() or not name


@pytest.mark.parametrize("encoded", [b"/w==", b"+w==", b"_!w==", b"_w==\n"])
def test_an_escaped_name_outside_the_base64_alphabet_is_not_decoded(encoded):
    assert unescape_name(MARKER + b"_w==") == b"\xff"
    assert unescape_name(MARKER + encoded) == MARKER + encoded


@pytest.mark.parametrize("empty_command", [b"\n", b"*0\r\n"])
def test_one_call_does_not_read_a_long_run_of_empty_commands(empty_command):
    parser = CommandParser()
    parser.feed(empty_command * 1_000)
    assert parser.next() == []
    assert parser.buffered_bytes == 999 * len(empty_command)
