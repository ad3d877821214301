"""The clients of a benchmark time successful requests and count the others."""

import asyncio

from kvgossip.lab.partition.load import RequestStats
from kvgossip.terminal.exit_code import CommandError


def test_a_failed_request_is_counted_and_has_no_latency() -> None:
    async def request(fails: bool) -> None:
        if fails:
            raise CommandError("refused")

    requests = RequestStats()
    asyncio.run(requests.send([False, True, False], 1e6, request))
    assert (len(requests.latencies_ms), requests.errors) == (2, {"refused": 1})
