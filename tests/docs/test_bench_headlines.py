"""The README's figures show the other stores, label simulations and mark bounds."""

from bench.harness.environment import Result
from bench.reporting.headlines import render_heal_summary, render_latency, render_throughput

CATCH_UP = {"points": [{"parameters": {"keys": 1_000}, "median": {"first_copy_s": 9, "redis_s": 2}}]}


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
    return {"parameters": {"versions": dict.fromkeys(times, "1"), "timeout_s": 60}, "points": points}


def test_the_heal_says_who_accepts_writes() -> None:
    assert render_heal_summary(
        heal_result(kvgossip=[1.0], etcd=[None], Redis=[0.5]), CATCH_UP
    ).splitlines() == [
        "| heal | kvgossip | etcd | Redis |",
        "|---|--:|--:|--:|",
        "| 100 keys | 1.0 s | over 60 s | 0.50 s |",
        "| accepts writes | both sides | majority only | primary only |",
        "",
        "A new node copies 1,000 keys in 9.0 s (Redis: 2.0 s).",
    ]


def test_etcd_is_compared_at_its_own_size_and_a_simulation_is_labeled() -> None:
    small = {"parameters": {"nodes": 3}, "median": {"kvgossip_last_p50_ms": 4, "etcd_leader_last_p50_ms": 2}}
    large = {"parameters": {"nodes": 32}, "median": {"kvgossip_last_p50_ms": 40}}
    assert render_latency({"points": [small, large]}, {"points": [large]}).splitlines() == [
        "* Measured: 4.0 ms with 3 nodes (etcd: 2.0 ms), 40 ms with 32 nodes.",
        "* Simulated, without CPU time: 40 ms with 32 nodes.",
    ]


def test_a_rate_that_the_generator_limited_is_marked() -> None:
    rates = {"kvgossip": 1_040, "kvgossip_http": 1_040, "etcd": 2_000, "redis": 3_000}
    medians = {
        f"{load}_per_s_{server}": rate
        for load in ("put", "ycsb_a_1", "ycsb_b_64")
        for server, rate in rates.items()
    }
    result = {
        "median": medians | {"put_generator_share_redis": 0.9},
    }
    assert render_throughput(result, result).splitlines()[2:4] == [
        "| 95% reads, 64 concurrent | 1,000 | 2,000 | 3,000 |",
        "| only writes, 64 concurrent | 1,000 | 2,000 | ≥ 3,000 |",
    ]
