"""A short run of ``python -m bench heal`` with kvgossip and Redis."""

import os
import subprocess

import pytest

from bench.healing.agreement import AgreementPlan, measure_agreement, summarize_agreement
from bench.healing.command import run_together, summarize
from bench.healing.stores import Kvgossip, Redis
from bench.healing.trials import Plan
from bench.reporting.heal import render_agreement, render_heal
from tests.faults.conftest import need

pytestmark = [pytest.mark.slow, pytest.mark.root]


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
    check_network_is_removed()


def test_iptables_fault_rules_and_the_simulator_each_report_a_heal() -> None:
    need("ip", "iptables", root=True)
    plan = AgreementPlan(partitions_s=[0.5], runs=1, timeout_s=120, seed=1, rest_s=0)
    measured = measure_agreement(plan)

    assert list(measured) == ["iptables", "fault_rules", "simulator"]
    for (heal,) in measured.values():
        assert heal.heal_s > 0
    assert "| 0.5 s |" in render_agreement(summarize_agreement(measured, plan))
    check_network_is_removed()


def check_network_is_removed() -> None:
    for listing in ("netns", "link"):
        listed = subprocess.check_output(["ip", listing], text=True)
        assert not any(f"kvg{os.getpid() % 10_000}{suffix}" in listed for suffix in ("n", "br", "x"))
