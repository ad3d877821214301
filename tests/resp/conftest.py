import pytest

from tests.resp.port import redis_port


@pytest.fixture
def port():
    with redis_port() as port:
        yield port
