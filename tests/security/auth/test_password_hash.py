import pytest

from kvgossip.security.auth.password_hash import (
    CredentialFormatError,
    PasswordHash,
    check_password,
    make_token,
    token_hash,
)
from tests.suites import slow


@pytest.mark.slow
def test_password_hash_verifies_and_is_salted() -> None:
    first = PasswordHash.from_password("open sesame")
    assert first.r << (first.log_n + 7) == 16 << 20, "as much memory as OWASP wants at least"
    parsed = PasswordHash.parse(str(first))
    assert parsed == first
    assert parsed.verify("open sesame")
    assert not parsed.verify("open Sesame")
    assert PasswordHash.from_password("open sesame", log_n=1, r=1, p=1) != PasswordHash.from_password(
        "open sesame", log_n=1, r=1, p=1
    )


@pytest.mark.slow
@pytest.mark.parametrize("cost", ["1:1:100000", *map(slow, ["1:100000:1", "15:1:60", "17:8:1"])])
def test_accepted_scrypt_parameters_can_be_computed(cost: str) -> None:
    salt_and_key = str(PasswordHash.from_password("x", log_n=1, r=1, p=1)).split(":", 4)[4]
    assert not PasswordHash.parse(f"scrypt:{cost}:{salt_and_key}").verify("open sesame")


@pytest.mark.parametrize(
    ("costs", "cause"),
    [
        (["20:8:1", "31:8:1", "14:64000:1", "14:8:1000000", "30:64000:1"], "time or memory"),
        (["16:1:1", "999999999999:8:1", "0:8:1", "-1:8:1", "14:0:1", "14:8:0"], "damaged"),
    ],
)
def test_excessive_and_invalid_scrypt_parameters_are_rejected(costs: list[str], cause: str) -> None:
    salt_and_key = str(PasswordHash.from_password("x", log_n=1, r=1, p=1)).split(":", 4)[4]
    for cost in costs:
        with pytest.raises(CredentialFormatError, match=cause):
            PasswordHash.parse(f"scrypt:{cost}:{salt_and_key}")


def test_tokens_are_long_unique_and_hashed_with_sha256() -> None:
    tokens = {make_token() for _ in range(100)}
    assert len(tokens) == 100
    assert min(map(len, tokens)) >= 43, "32 random bytes"
    assert token_hash("abc") == "sha256:ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad"


@pytest.mark.parametrize("password", ["", "short", "x" * 1_025, "with\ttab or two"])
def test_unacceptable_password_is_rejected_without_being_quoted(password: str) -> None:
    with pytest.raises(CredentialFormatError) as caught:
        check_password(password)
    assert not password or password not in str(caught.value)
