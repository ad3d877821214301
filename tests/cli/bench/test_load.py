"""The clients of a benchmark record when each successful request began."""

import asyncio
from math import inf
from time import monotonic

from kvgossip.cli.bench.load import RequestStats
from kvgossip.cli.terminal.exit_code import CommandError


def test_latencies_can_be_selected_by_the_start_of_their_requests() -> None:
    async def request(fails: bool) -> None:
        if fails:
            raise CommandError("refused")

    requests = RequestStats()
    asyncio.run(requests.send([False, True, False], 1e6, request))
    between_s = monotonic()
    asyncio.run(requests.send([True, False], 1e6, request))
    assert requests.latencies_between_ms(-inf, between_s) == requests.latencies_ms[:2]
    assert requests.latencies_between_ms(between_s, inf) == requests.latencies_ms[2:]
    assert len(requests.latencies_ms) == 3
