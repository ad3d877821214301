import pytest

from kvgossip.security.auth.password_hash import (
    PasswordHash,
    ProofError,
    check_password,
    make_token,
    token_hash,
)
from tests.suites import long


def test_a_password_is_known_by_its_hash_and_no_hash_is_made_twice() -> None:
    first = PasswordHash.of("open sesame")
    assert first.r << (first.log_n + 7) == 16 << 20, "as much memory as OWASP wants at least"
    read = PasswordHash.parse(str(first))
    assert read == first
    assert read.is_of("open sesame")
    assert not read.is_of("open Sesame")
    assert PasswordHash.of("open sesame", log_n=1, r=1, p=1) != PasswordHash.of(
        "open sesame", log_n=1, r=1, p=1
    )


@pytest.mark.parametrize("cost", ["20:8:1", "31:8:1", "14:64000:1", "14:8:1000000", "30:64000:1"])
def test_a_file_cannot_demand_gigabytes_or_minutes(cost: str) -> None:
    salt_and_key = str(PasswordHash.of("x", log_n=1, r=1, p=1)).split(":", 4)[4]
    with pytest.raises(ProofError, match="too much time or memory"):
        PasswordHash.parse(f"scrypt:{cost}:{salt_and_key}")


@pytest.mark.long
@pytest.mark.parametrize("cost", ["1:1:100000", *map(long, ["1:100000:1", "15:1:60", "17:8:1"])])
def test_whatever_is_accepted_can_be_computed(cost: str) -> None:
    salt_and_key = str(PasswordHash.of("x", log_n=1, r=1, p=1)).split(":", 4)[4]
    assert not PasswordHash.parse(f"scrypt:{cost}:{salt_and_key}").is_of("open sesame")


@pytest.mark.parametrize("cost", ["16:1:1", "999999999999:8:1", "0:8:1", "-1:8:1", "14:0:1", "14:8:0"])
def test_a_hash_without_cost_is_damaged(cost: str) -> None:
    salt_and_key = str(PasswordHash.of("x", log_n=1, r=1, p=1)).split(":", 4)[4]
    with pytest.raises(ProofError, match="damaged"):
        PasswordHash.parse(f"scrypt:{cost}:{salt_and_key}")


def test_tokens_are_long_and_differ_and_their_hash_is_that_of_sha256sum() -> None:
    tokens = {make_token() for _ in range(100)}
    assert len(tokens) == 100
    assert min(map(len, tokens)) >= 43, "32 random bytes"
    assert token_hash("abc") == "sha256:ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad"


@pytest.mark.parametrize("password", ["", "short", "x" * 1_025, "with\ttab or two"])
def test_a_password_that_nobody_should_use_is_refused_without_being_shown(password: str) -> None:
    with pytest.raises(ProofError) as caught:
        check_password(password)
    assert not password or password not in str(caught.value)
