"""The protocol page lists every message with its type number, and mentions only existing settings."""

import re
from dataclasses import fields

from kvgossip.config import Tuning
from kvgossip.wire import messages
from tests.docs.markdown import read, rows, section

PAGE = read("docs/internals/protocol.md")


def test_every_message_is_listed_with_its_number_and_no_other() -> None:
    listed = re.findall(r"(\d+) `(\w+)`", " ".join(row[0] for row in rows(section(PAGE, "Messages"))))
    assert listed == [(str(number), cls.__name__) for number, cls in sorted(messages.MESSAGE_TYPES.items())]


def test_the_text_names_only_settings_that_exist() -> None:
    named = set(re.findall(r"`([a-z]+_[a-z_]+)(?: = \w+)?`", PAGE))
    assert named
    assert named <= {field.name for field in fields(Tuning)}
