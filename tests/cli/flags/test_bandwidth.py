"""Bandwidths on the command line."""

from argparse import ArgumentTypeError

import pytest

from kvgossip.cli.flags.bandwidth import bytes_per_s, bytes_per_s_or_off


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("2Mbit", 250_000),
        ("2mbit", 250_000),
        ("2MBit", 250_000),
        ("2 Mbit/s", 250_000),
        ("1.5Mbps", 187_500),
        ("512kb/s", 64_000),
        ("1Gbit", 125_000_000),
        ("500kB/s", 500_000),
        ("500KB", 500_000),
        ("0.5MBps", 500_000),
        ("2MiB/s", 2 << 20),
        ("800bit", 100),
    ],
)
def test_a_bandwidth_is_read_in_bits_or_bytes(text: str, expected: int) -> None:
    assert bytes_per_s(text) == expected


@pytest.mark.parametrize("text", ["", "1000", "2M", "2mb", "-1Mbit", "fast", "1e6bit", "2Mbit/h", "٢Mbit"])
def test_a_bandwidth_without_a_clear_unit_is_rejected_with_examples(text: str) -> None:
    with pytest.raises(ArgumentTypeError, match="such as 2Mbit"):
        bytes_per_s(text)


@pytest.mark.parametrize("text", ["0Mbit", "7bit", "1001GB/s"])
def test_a_bandwidth_out_of_range_is_rejected_with_the_range(text: str) -> None:
    with pytest.raises(ArgumentTypeError, match="between 1B/s and 1000GB/s"):
        bytes_per_s(text)


def test_a_limit_can_be_switched_off() -> None:
    assert [bytes_per_s_or_off(text) for text in ("off", "0", "8kbit")] == [0, 0, 1_000]
