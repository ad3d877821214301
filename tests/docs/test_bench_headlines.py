"""The README's figures name the cases that kvgossip loses, their bounds, and their conditions."""

import pytest

from bench.harness.environment import Result
from bench.reporting.headlines import render_heal_summary, render_latency, render_throughput

HOST = {"environment": {"kvgossip": "1.0", "cores": 2, "load_average": [1.5]}}
CONDITIONS = "(version 1.0, load average 1.5 on 2 cores)."
CATCH_UP = HOST | {"points": [{"parameters": {"keys": 1_000}, "median": {"first_copy_s": 9, "redis_s": 2}}]}


def heal_result(**times: list[float | None]) -> Result:
    points = [
        {
            "parameters": {"store": store, "keys": 100},
            "median": {"heal_s": each[0]},
            "trials": [
                {"heal_s": heal_s, "majority_accepts": True, "minority_accepts": store == "kvgossip"}
                for heal_s in each
            ],
        }
        for store, each in times.items()
    ]
    return HOST | {"parameters": {"versions": dict.fromkeys(times, "1"), "timeout_s": 60}, "points": points}


@pytest.mark.parametrize(
    ("ours", "verdict"),
    [
        ([1.0, 1.0, 1.0], "was the fastest in all 3 trials"),
        (
            [1.0, 4.0, 9.0],
            "was not the fastest in 1 of 3 trials: Redis healed 100 keys in 3.0 s, against 4.0 s",
        ),
        (
            [1.0, None, None],
            "was not the fastest in 1 of 3 trials: Redis healed 100 keys in 3.0 s, against over 60 s",
        ),
    ],
)
def test_the_heal_is_compared_partition_by_partition(ours: list[float | None], verdict: str) -> None:
    assert render_heal_summary(heal_result(kvgossip=ours, Redis=[2.0, 3.0, None]), CATCH_UP).splitlines() == [
        "| median heal | kvgossip | Redis |",
        "|---|--:|--:|",
        "| 100 keys | 1.0 s | 2.0 s |",
        "| accepts writes | both sides | majority only |",
        "",
        f"kvgossip {verdict} {CONDITIONS}",
        f"Copying 1,000 keys to an empty node takes 9 s, against 2 s in Redis {CONDITIONS}",
    ]


def test_the_latency_is_shown_beside_that_of_etcd() -> None:
    medians = {"event_p50_ms": 4, "event_p99_ms": 8, "etcd_event_p50_ms": 2, "etcd_event_p99_ms": 3}
    assert render_latency(HOST | {"parameters": {"nodes": 5}, "median": medians}) == (
        "The median is 4.0 ms (p99: 8.0 ms) with 5 nodes, against 2.0 ms (p99: 3.0 ms) with 3 of etcd"
        f" {CONDITIONS}\n"
    )


def test_a_rate_that_the_generator_limited_is_marked() -> None:
    rates = {"kvgossip": 1_040, "kvgossip_http": 1_040, "etcd": 2_000, "redis": 3_000}
    medians = {
        f"{load}_per_s_{server}": rate
        for load in ("put", "ycsb_a_1", "ycsb_b_64")
        for server, rate in rates.items()
    }
    result = HOST | {
        "parameters": {"versions": {"etcd": "3", "redis": "7"}},
        "median": medians | {"put_generator_share_redis": 0.9},
    }
    assert render_throughput(result, result).splitlines()[2:4] == [
        "| 95% reads, 64 concurrent | 1,000 | 2,000 | 3,000 |",
        "| only writes, 64 concurrent | 1,000 | 2,000 | ≥ 3,000 |",
    ]
