"""A Redis command that stays in progress until a test lets it finish."""

import threading

import pytest

from kvgossip.resp import pipeline
from kvgossip.resp.client_state import CommandMode, RedisCommand
from kvgossip.resp.commands.table import COMMANDS


class Gate:
    """The command ``GATE [key …]``: it reads the first key, yields until it is opened, and reads the rest."""

    def __init__(self):
        self.is_reached, self.is_open = threading.Event(), False
        self.start_count = 0

    def __call__(self, client, *names):
        self.start_count += 1
        values = yield from COMMANDS[b"mget"].handler(client, *names[:1])
        while not self.is_open:
            self.is_reached.set()
            yield
        return values + (yield from COMMANDS[b"mget"].handler(client, *names[1:]))


@pytest.fixture
def gate_per_test(monkeypatch):
    gate = Gate()
    monkeypatch.setitem(COMMANDS, b"gate", RedisCommand("gate", gate, -1, CommandMode.READ, (1, -1, 1)))
    monkeypatch.setattr(pipeline, "RUN_S", 0.001)
    return gate
