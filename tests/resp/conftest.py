import pytest

from tests.resp.port import TOKEN, redis_port
from tests.security.accounts import password, token, write_accounts


@pytest.fixture
def port():
    with redis_port() as port:
        yield port


@pytest.fixture
def accounts(tmp_path):
    return write_accounts(
        tmp_path / "accounts", app=[token(TOKEN), "write app/", "read flags/"], root=[password("pw"), "write"]
    )
