"""The times that ``--since`` and ``--to`` accept, and how the commands report them."""

import pytest

from kvgossip import Client
from kvgossip.cli.history.times import since_text, to_text
from kvgossip.duration import DAY
from kvgossip.service.history.parsing import format_time, parse_time
from kvgossip.terminal.exit_code import CommandError
from tests.cli.commands import RunWithOutput

AT_MS = 1_798_360_200_000
NOW_MS = AT_MS + DAY.ms


@pytest.mark.parametrize(
    "text",
    [
        "yesterday",
        "24 Hours ago",
        "a day ago",
        "1.day.ago",
        "now-1d",
        "1440min",
        "23 hours, 60 minutes ago",
        "yesterday 8:30",
        "8:30 yesterday",
        "yesterday at 2pm +05:30",
        "2026-12-27 8:30",
        "2026-12-27 09:30:00 +0100",
        "2026-12-27T09:30:00+0100",
        "2026-12-27 09:30:00+01",
        "2026-12-27 09:30:00.000000001 +0100 CET",
        "2026-12-27 08:30:00,000",
        "2026/12/27 08:30:00",
        "20261227T083000Z",
        "Date:   Sun Dec 27 09:30:00 2026 +0100",
        "Sun Dec 27 09:30:00 CET 2026",
        "Sun Dec 27 12:30:00 AM PST 2026",
        "Sun Dec 27 05:30:00 -03 2026",
        "Sun 27 Dec 2026 08:30:00 AM UTC",
        "Sun 2026-12-27 08:30:00 UTC",
        "Sun, 27 Dec 2026 08:30:00 GMT",
        "Sunday, 27-Dec-26 08:30:00 GMT",
        "[27/Dec/2026:09:30:00 +0100]",
        "Dec 27 08:30:00",
        "27 Dec 2026, 00:30:00 GMT-8",
        "27 Dec 2026 at 14:00:00 GMT+5:30",
        "Sun Dec 27 2026 09:30:00 GMT+0100 (Central European Standard Time)",
        "December 27th, 2026 8:30am",
        "12/27/2026, 8:30:00\u202fAM",
        "27.12.2026 08:30",
        "@1798360200",
        "1798360200 +0100",
        "1798360200000.3",
    ],
)
def test_every_form_names_the_same_instant(text: str) -> None:
    assert format_time(parse_time(text, NOW_MS).at_ms) == "2026-12-27T08:30:00.000Z"


def test_missing_parts_come_from_the_current_date_in_the_given_zone() -> None:
    assert parse_time("8:30", NOW_MS).at_ms == parse_time("22:30 -1000", NOW_MS).at_ms == NOW_MS
    assert parse_time("Dec 27 08:30", NOW_MS + 10 * DAY.ms).at_ms == AT_MS


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        ("03/04/2026 10:00", "day and month"),
        ("10:00 CST", "'CST' is ambiguous"),
        ("10:00 +2500", "zone"),
        ("last Monday", "weekday"),
        ("Mon Dec 27 09:30:00 2026", "is a Sunday"),
        ("1M", "minutes or months"),
        ("2 months ago", "vary in length"),
        ("10 ago", "needs a unit"),
        ("2026-12-27", "start or the end"),
        ("2026-02-30 10:00", "range"),
        ("13:00 pm", "from 1 to 12"),
        ("in 10 minutes", "unknown"),
        ("", "unknown"),
    ],
)
def test_an_ambiguous_or_impossible_time_is_rejected(text: str, reason: str) -> None:
    with pytest.raises(CommandError, match=reason):
        to_text(text)


def test_times_are_sent_as_plain_durations_or_in_rfc_3339() -> None:
    assert since_text("1 week ago") == "7d"
    assert since_text("2026-12-27") == "2026-12-27T00:00:00.000Z"
    assert to_text("27 Sept 2026, 10:30:00 CEST") == "2026-09-27T08:30:00.999Z"


@pytest.mark.parametrize("keys", ["c/a", "--prefix=c/"])
def test_a_listing_prints_its_start_and_refuses_the_future(kv: Client, run: RunWithOutput, keys: str) -> None:
    kv.set("c/a", 1)
    assert "since 2020-01-02 08:30:00 UTC" in run("history", keys, "--since", "2020-01-02 9:30 +0100")[2]
    code, _, err = run("history", keys, "--since", "2100-01-01")
    assert (code, "2100-01-01 00:00:00 UTC is in the future" in err) == (2, True)


@pytest.mark.parametrize("since", ["10 minutes ago", "yesterday", "Thu, 02 Jan 2020 08:30:00 GMT"])
def test_the_api_accepts_the_same_forms(kv: Client, since: str) -> None:
    kv.set("c/a", 1)
    assert len(kv.history.versions("c/a", since=since)) == 1
