"""The protocol page mentions only existing messages and settings."""

import re
from dataclasses import fields

from kvgossip.config import Tuning
from kvgossip.wire import messages
from tests.docs.markdown import read

PAGE = read("docs/internals/protocol.md")


def test_the_text_names_only_messages_that_exist() -> None:
    named = set(re.findall(r"`((?:[A-Z][a-z]+)+)`", PAGE))
    assert named
    assert named <= {cls.__name__ for cls in messages.MESSAGE_TYPES.values()}


def test_the_text_names_only_settings_that_exist() -> None:
    named = set(re.findall(r"`([a-z]+_[a-z_]+)(?: = \w+)?`", PAGE))
    assert named
    assert named <= {field.name for field in fields(Tuning)}
