"""A short run of ``python -m bench heal`` with kvgossip and Redis."""

import os
import subprocess

import pytest

from bench.healing.command import run_together, summarize
from bench.healing.stores import Kvgossip, Redis
from bench.healing.trials import Plan
from bench.reporting.heal import render_heal
from tests.faults.conftest import need

pytestmark = pytest.mark.faults


def test_both_stores_heal_and_only_kvgossip_accepts_writes_on_both_sides() -> None:
    need("ip", "iptables", "redis-server", root=True)
    plan = Plan(keys=300, partitions_s=[0.5], timeout_s=120, seed=1, rest_s=0)
    measured = run_together([Kvgossip, Redis], plan)

    assert [series.store for series in measured] == [Kvgossip, Redis]
    for series in measured:
        (trial,) = series.trials
        assert trial.dropped_packets > 0
        assert 0 < trial.heal_s <= trial.verified_s
    table = render_heal(summarize(measured, plan))
    assert "| kvgossip | 300 | both sides |" in table
    assert "| Redis | 300 | primary only |" in table
    for listing in ("netns", "link"):
        listed = subprocess.check_output(["ip", listing], text=True)
        assert not any(f"kvg{os.getpid() % 10_000}{suffix}" in listed for suffix in ("n", "br", "x"))
