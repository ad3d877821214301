"""Tests parsing secret files, both single secrets and lists, in various encodings."""

from base64 import b64encode
from pathlib import Path
from random import Random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvgossip.runtime.secret_file import (
    SECRET_BYTES_MAX,
    SECRETS_MAX,
    SecretFileError,
    parse_secrets,
    read_secrets,
)
from kvgossip.runtime.settings import Settings, SettingsError
from tests.secret_rotation import rotation_files, wrap

OLD, NEW = "the old secret, größer", "the new secret of all"
LIST = f"kvgossip-secrets\n{OLD}\n{NEW}\n"
BOTH = (OLD.encode(), NEW.encode())
VARIANTS = {
    "plain": LIST.encode(),
    "without a last line end": LIST.strip().encode(),
    "Windows": LIST.replace("\n", "\r\n").encode(),
    "a mark": b"\xef\xbb\xbf" + LIST.encode(),
    "UTF-16": LIST.encode("utf-16"),
    "UTF-16 of Windows, big end first": b"\xfe\xff" + LIST.replace("\n", "\r\n").encode("utf-16-be"),
    "UTF-16 without a mark": LIST.encode("utf-16-le"),
    "empty lines and space": f"\n \nkvgossip-secrets  \n\n  {OLD}\t\n\n{NEW}\n\n".encode(),
    "files of which one has a mark, put together": b"kvgossip-secrets\n\xef\xbb\xbf"
    + f"{OLD}\n{NEW}".encode(),
    "a secret twice, as a template may write it": f"{LIST}{OLD}\n".encode(),
    "repeated headers with mixed line endings": b"kvgossip-secrets\nkvgossip-secrets\rkvgossip-secrets\n"
    + LIST.encode(),
    "two lists, put together": (LIST + LIST).encode(),
}


@pytest.mark.parametrize("raw", VARIANTS.values(), ids=VARIANTS)
def test_list_is_parsed_in_any_encoding_and_line_ending(raw: bytes) -> None:
    assert parse_secrets(raw) == BOTH


@given(st.binary(min_size=16, max_size=200))
def test_any_other_file_is_one_secret_with_all_its_bytes(raw: bytes) -> None:
    if len(raw.strip()) >= 16 and b"kvgossip" not in raw:
        assert parse_secrets(raw) == (raw.strip(),)


@pytest.mark.parametrize(
    "raw",
    [
        f"{OLD}\nkvgossip-secrets\n{NEW}\n".encode(),
        f"kvgossip-secrets: {OLD}\n{NEW}\n".encode(),
        f"{OLD}\r\n{NEW}\r\n".encode("utf-16"),
    ],
)
def test_file_without_the_header_line_is_a_single_secret(raw: bytes) -> None:
    assert parse_secrets(raw) == (raw.strip(),)


@pytest.mark.parametrize(
    ("raw", "message"),
    [
        (LIST + "\ntoo short!\n", "has 10 bytes in line 5: a secret must have 16 to 4096"),
        (LIST + "x" * (SECRET_BYTES_MAX + 1), "has 4097 bytes in line 4"),
        ("kvgossip-secrets\n\n", "has no secret below its first line"),
        ("kvgossip-secrets\nno-secret\n", "has no secret below its first line"),
        (
            "kvgossip-secrets\n" + "".join(f"the secret number {n}\n" for n in range(SECRETS_MAX + 1)),
            f"has more than {SECRETS_MAX} secrets, the last in line {SECRETS_MAX + 2}: remove",
        ),
        ("short", "has 5 bytes: at least 16 are needed"),
        ("x" * (SECRET_BYTES_MAX + 1), "has more than 4096 bytes"),
    ],
)
def test_an_error_names_the_line_and_never_shows_a_secret(raw: str, message: str) -> None:
    with pytest.raises(SecretFileError) as caught:
        parse_secrets(raw.encode())
    assert message in str(caught.value)
    assert not any(line in str(caught.value) for line in raw.splitlines()[1:] if line)


def test_a_full_list_of_the_longest_secrets_fits(tmp_path: Path) -> None:
    secrets = [f"{index}" * SECRET_BYTES_MAX for index in range(SECRETS_MAX)]
    file = tmp_path / "secret"
    file.write_text("\n".join(["kvgossip-secrets", *secrets]), encoding="utf-16")
    assert read_secrets(file) == tuple(secret.encode() for secret in secrets)


def test_the_settings_name_the_file_and_use_its_first_secret(tmp_path: Path) -> None:
    file = tmp_path / "secret"
    file.write_text(LIST)
    settings = Settings(secret_file=file)
    assert settings.read_secrets() == BOTH
    file.write_text("kvgossip-secrets\nshort\n")
    with pytest.raises(SettingsError, match=f"^secret-file {file} has 5 bytes in line 2"):
        settings.read_secrets()


RANDOM = Random(1).randbytes(3_000)
WRAPPED = {
    "openssl": wrap(b64encode(RANDOM[:64]), 64),
    "base64": wrap(b64encode(RANDOM[:100]), 76),
    "only full lines": wrap(b64encode(RANDOM[:96]), 64),
    "a short last line": wrap(b64encode(RANDOM[:49]), 64),
    "more lines than a list has secrets": wrap(b64encode(RANDOM), 64),
    "hex": wrap(RANDOM[:64].hex().encode(), 60),
    "CRLF": wrap(b64encode(RANDOM[:64]), 64, b"\r\n"),
    "no final newline": wrap(b64encode(RANDOM[:64]), 64).strip(),
    "blank lines, indentation and a plus": b"\nthe first line \n\n+\n  the last line\n\n",
    "one line": b64encode(RANDOM[:32]),
}


@pytest.mark.slow
@pytest.mark.parametrize("old", WRAPPED.values(), ids=WRAPPED)
@pytest.mark.parametrize("is_new_wrapped", [False, True])
def test_the_manuals_lists_hold_the_secrets_of_both_files(
    old: bytes, is_new_wrapped: bool, tmp_path: Path
) -> None:
    new = old.swapcase() if is_new_wrapped else f"{NEW}\n".encode()
    first, second = parse_secrets(old) + parse_secrets(new)
    steps = [parse_secrets(raw) for raw in rotation_files(tmp_path, old, new)]
    assert steps == [(first, second), (second, first), (second,)]


def test_the_manuals_list_of_one_line_secrets_has_nothing_that_older_releases_refuse(tmp_path: Path) -> None:
    assert rotation_files(tmp_path, OLD.encode(), f"{NEW}\n".encode())[0] == LIST.encode()


def test_a_rotation_may_start_from_a_list(tmp_path: Path) -> None:
    wrapped, new = WRAPPED["openssl"], b"the third secret of all"
    old = rotation_files(tmp_path, wrapped, NEW.encode())[0]
    (tmp_path / "next").mkdir()
    step = rotation_files(tmp_path / "next", old, new)[0]
    assert parse_secrets(step) == (wrapped.strip(), NEW.encode(), new)


@pytest.mark.parametrize(
    "old", [WRAPPED["openssl"], WRAPPED["base64"], WRAPPED["CRLF"], b"\xff" * 20 + b"\r" + b"\xfe" * 20]
)
def test_lines_without_a_plus_stay_separate_secrets_and_are_also_accepted_as_one(old: bytes) -> None:
    secrets = parse_secrets(b"kvgossip-secrets\n%b\n%b\n" % (old, NEW.encode()))
    assert secrets == (*old.split(), NEW.encode(), old.strip())


def test_two_secrets_that_look_like_a_wrapped_one_stay_two() -> None:
    assert parse_secrets(b"kvgossip-secrets\n" + WRAPPED["openssl"]) == tuple(WRAPPED["openssl"].split())


@pytest.mark.parametrize("old", [WRAPPED["a short last line"], WRAPPED["more lines than a list has secrets"]])
def test_the_error_for_a_wrapped_secret_has_a_remedy_that_works(old: bytes) -> None:
    with pytest.raises(SecretFileError, match=r"only \+"):
        parse_secrets(b"kvgossip-secrets\n" + old)
    assert parse_secrets(b"kvgossip-secrets\n" + b"\n+\n".join(old.split())) == (old.strip(),)


def test_the_error_for_a_binary_secret_says_what_to_do_instead(tmp_path: Path) -> None:
    step = rotation_files(tmp_path, b"\xff" * 10 + b"\r" + b"\xfe" * 21, NEW.encode())[0]
    with pytest.raises(SecretFileError, match="restart all nodes"):
        parse_secrets(step)


def test_an_error_counts_the_joined_lines() -> None:
    with pytest.raises(SecretFileError, match="has 5 bytes in line 5"):
        parse_secrets(f"kvgossip-secrets\n{OLD}\n+\n{NEW}\nshort\n".encode())
