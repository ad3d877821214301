import pytest

from kvgossip.security.auth.password_hash import PasswordHash


@pytest.fixture
def cheap_password_hashes(monkeypatch: pytest.MonkeyPatch) -> None:
    original = PasswordHash.from_password
    monkeypatch.setattr(
        PasswordHash, "from_password", staticmethod(lambda text, **_: original(text, log_n=1, r=1, p=1))
    )
