"""docker/observability: the Prometheus files are valid, and each alert uses real metrics and can fire."""

import json
import os
import re
import shutil
import subprocess
from pathlib import Path
from typing import cast

import pytest
import yaml

from kvgossip.replica.interface.results import RejectReason
from kvgossip.runtime.settings import Settings
from kvgossip.security.tls.contexts import WARN_DAYS, WARN_LIFETIME_DIVISOR
from kvgossip.store.directory.limits import VALUES_BYTES_MIN
from tests.deploy.documents import DOCKER, Yaml, at, items, load, mapping
from tests.deploy.metrics import SCRAPED, check_expression, cluster_mixers, selectors, series_of_a_node

pytestmark = pytest.mark.slow

DIRECTORY = DOCKER / "observability"
CASES = Path(__file__).parent / "alerts.test.yml"


@pytest.fixture(scope="module")
def series() -> dict[str, set[str]]:
    return series_of_a_node()


def rules() -> list[dict[str, Yaml]]:
    groups = items(at(load(DIRECTORY / "alerts.yml"), "groups"))
    return [rule for group in groups for rule in items(group["rules"])]


def expression_of(alert: str) -> str:
    (found,) = (str(rule["expr"]) for rule in rules() if rule["alert"] == alert)
    return found


def test_every_alert_uses_exported_metrics(series: dict[str, set[str]]) -> None:
    assert rules()
    for rule in rules():
        check_expression(str(rule["expr"]), series)


@pytest.mark.parametrize(
    "wrong",
    [
        "kvgossip_redy == 0",
        "kvgossip_loop_stalls > 0",
        "rate(kvgossip_replication_lag_seconds[5m])",
        'kvgossip_members{status="down"} > 0',
        "sum by (node) (kvgossip_ready)",
        "rate(kvgossip_entries[5m])",
        "vector(1)",
    ],
)
def test_expression_with_an_unknown_series_or_label_is_rejected(
    wrong: str, series: dict[str, set[str]]
) -> None:
    with pytest.raises(AssertionError):
        check_expression(wrong, series)


@pytest.mark.parametrize(
    "wrong", ["kvgossip_ready ==", "rate(kvgossip_dials_total)", "sum by instance (up)", ""]
)
def test_expression_that_does_not_parse_is_rejected(wrong: str) -> None:
    with pytest.raises(ValueError, match=r".+"):
        selectors(wrong)


def test_no_alert_mixes_clusters() -> None:
    for rule in rules():
        expression = str(rule["expr"])
        if rule["alert"] == "KvgossipTargetsMissing":  # its last term is about all clusters, on purpose
            expression = expression.partition(" or label_replace(absent(")[0]
        assert cluster_mixers(expression) == [], rule["alert"]
        for template in mapping(rule["annotations"]).values():
            assert not re.search(r"\{\{[^}]*\bquery\b", str(template)), "a query would see all clusters"


@pytest.mark.parametrize(
    "wrong",
    [
        "sum(up)",
        "sum by (job, instance) (up)",
        "sum without (cluster) (up)",
        'count by (job, cluster) (count_values("root", kvgossip_root))',
        "up unless on (cluster, instance) kvgossip_ready",
        "up * ignoring (job) kvgossip_ready",
        "up and on () kvgossip_ready",
        "absent(up)",
        "up > scalar(kvgossip_ready)",
        'label_replace(up, "cluster", "", "", "")',
    ],
)
def test_expression_that_mixes_clusters_is_found(wrong: str) -> None:
    assert len(cluster_mixers(wrong)) == 1


def test_no_metric_has_a_label_that_prometheus_adds(series: dict[str, set[str]]) -> None:
    assert [name for name, labels in series.items() if labels & SCRAPED] == []


def test_alerts_have_unique_names_a_severity_and_a_description() -> None:
    names = [(rule["alert"], *map(mapping(rule["labels"]).get, ("platform", "source"))) for rule in rules()]
    assert len(set(names)) == len(names)
    for rule in rules():
        assert set(rule) <= {"alert", "expr", "for", "labels", "annotations"}
        assert str(rule["alert"]).startswith("Kvgossip")
        assert at(rule, "labels", "severity") in ("critical", "warning")
        assert set(mapping(rule["annotations"])) == {"summary", "description"}


def test_values_in_expressions_are_those_of_the_code() -> None:
    assert f"< {VALUES_BYTES_MIN}" in expression_of("KvgossipDiskFull")
    assert f"< {VALUES_BYTES_MIN}" in expression_of("KvgossipDiskFilling")
    expiry_alert = expression_of("KvgossipCertificateEnds")
    assert f"< {WARN_DAYS} * 86400" in expiry_alert, "when the log says it too"
    assert expiry_alert.endswith(f"> kvgossip_certificate_lifetime_seconds / {WARN_LIFETIME_DIVISOR}")
    faults_of_the_node = {
        RejectReason.DISK_FULL,
        RejectReason.DISK_FAILED,
        RejectReason.DISK_STALLED,
        RejectReason.READ_ONLY,
        RejectReason.OVERLOADED,
        RejectReason.OUTCOME_UNKNOWN,
    }
    named = "|".join(refusal.value for refusal in RejectReason if refusal in faults_of_the_node)
    listed = expression_of("KvgossipWritesRefused").partition('=~"')[2].partition('"')[0]
    assert sorted(listed.split("|")) == sorted(named.split("|"))


def test_every_alert_has_a_case_in_which_it_fires() -> None:
    fired: set[str] = set()
    for case in items(at(load(CASES), "tests")):
        for check in items(case["promql_expr_test"]):
            for sample in items(check["exp_samples"]):
                fired.add(str(sample["labels"]).partition('alertname="')[2].partition('"')[0])
    assert fired == {str(rule["alert"]) for rule in rules()}


def test_promtool_accepts_the_files_and_the_alerts_fire_when_they_should(tmp_path: Path) -> None:
    """Cases that last for hours are evaluated hourly, because each evaluation runs all rules."""
    document = mapping(load(CASES))
    (alerts,) = (CASES.parent / name for name in cast(list[str], document["rule_files"]))
    hourly = [case for case in items(document["tests"]) if is_checked_on_the_hour(case)]
    others = [case for case in items(document["tests"]) if case not in hourly]
    for arguments in (
        ("check", "config", "--syntax-only", str(DIRECTORY / "prometheus.yml")),
        ("check", "config", str(DIRECTORY / "prometheus.open.yml")),
        ("check", "rules", "--lint-fatal", str(DIRECTORY / "alerts.yml")),
        ("test", "rules", write_cases(tmp_path / "hourly.yml", alerts, hourly, evaluation_interval="1h")),
        ("test", "rules", write_cases(tmp_path / "others.yml", alerts, others)),
    ):
        response = promtool(*arguments)
        assert response.returncode == 0, response.stdout + response.stderr


def test_two_clusters_with_the_same_names_and_faults_each_get_their_alerts(tmp_path: Path) -> None:
    def in_both_clusters(samples: Yaml, field: str) -> Yaml:
        return [
            {**sample, field: str(sample[field]).replace("{", f'{{cluster="{cluster}",', 1)}
            for sample in items(samples)
            for cluster in "ab"
        ]

    cases: list[dict[str, Yaml]] = [
        {
            **case,
            "input_series": in_both_clusters(case["input_series"], "series"),
            "promql_expr_test": [
                {**check, "exp_samples": in_both_clusters(check["exp_samples"], "labels")}
                for check in items(case["promql_expr_test"])
            ],
        }
        for case in items(at(load(CASES), "tests"))
        if not is_checked_on_the_hour(case) and not re.search("cluster=|TargetsMissing", str(case))
    ]
    assert cases
    response = promtool("test", "rules", write_cases(tmp_path / "cases.yml", DIRECTORY / "alerts.yml", cases))
    assert response.returncode == 0, response.stdout + response.stderr


def test_promtool_notices_an_alert_that_fires_at_the_wrong_time(tmp_path: Path) -> None:
    text = (DIRECTORY / "alerts.yml").read_text()
    wrong = text.replace("expr: kvgossip_ready == 0", "expr: kvgossip_ready == 1")
    assert wrong != text
    (tmp_path / "alerts.yml").write_text(wrong)
    cases = [case for case in items(at(load(CASES), "tests")) if case["name"] == "a node does not get ready"]
    response = promtool("test", "rules", write_cases(tmp_path / "cases.yml", tmp_path / "alerts.yml", cases))
    assert response.returncode != 0
    assert "KvgossipNotReady" in response.stdout + response.stderr


def is_checked_on_the_hour(case: dict[str, Yaml]) -> bool:
    return all(re.fullmatch(r"\d+h", str(check["eval_time"])) for check in items(case["promql_expr_test"]))


def write_cases(path: Path, alerts: Path, cases: list[dict[str, Yaml]], **settings: str) -> str:
    """Write a variant of ``CASES`` that has only ``cases``, and return its path."""
    document = {**mapping(load(CASES)), **settings, "rule_files": [str(alerts)], "tests": cases}
    path.write_text(json.dumps(document))
    return str(path)


def promtool(*arguments: str) -> subprocess.CompletedProcess[str]:
    found = shutil.which("promtool")
    if found is None:
        missing = "promtool is missing, so no alert was tried: install Debian's package prometheus"
        if os.environ.get("CI"):
            pytest.fail(missing)
        pytest.skip(missing)
    return subprocess.run([found, *arguments], capture_output=True, text=True, timeout=600, check=False)


def test_prometheus_scrapes_every_compose_node_by_name() -> None:
    services = mapping(at(load(DOCKER / "compose.yaml"), "services"))
    port = Settings().listen.rpartition(":")[2]
    config = load(DIRECTORY / "prometheus.yml")
    assert at(config, "rule_files") == ["alerts.yml"]
    assert (DIRECTORY / "alerts.yml").is_file()
    (job,) = items(at(config, "scrape_configs"))
    named = {str(target) for target in cast(list[str], at(job, "static_configs", 0, "targets"))}
    named |= {
        f"{name}:{at(job, 'dns_sd_configs', 0, 'port')}"
        for name in cast(list[str], at(job, "dns_sd_configs", 0, "names"))
    }
    nodes = {
        name
        for name, service in services.items()
        if "KVGOSSIP_SEEDS" in mapping(mapping(service).get("environment", {}))
    }
    assert named == {f"{name}:{port}" for name in nodes}
    networks = [set(_names(mapping(services[name])["networks"])) for name in (*nodes, "prometheus")]
    assert set.intersection(*networks), "Prometheus and the nodes share a network"


def test_kubernetes_job_names_every_pod_of_the_example() -> None:
    """A target that is discovered would vanish with its pod, and raise no alert."""
    manual = (
        (DOCKER.parent / "docs/operations/containers.md").read_text().partition("### Scraping metrics")[2]
    )
    job = yaml.safe_load(manual.partition("```yaml")[2].partition("```")[0])
    overlay = load(DOCKER / "k8s/overlays/example/kustomization.yaml")
    name = at(load(DOCKER / "k8s/base/service-peers.yaml"), "metadata", "name")
    service = f"{name}.{at(overlay, 'namespace')}.svc"
    pods = range(cast(int, at(overlay, "replicas", 0, "count")))
    assert job["static_configs"] == [{"targets": [f"kvgossip-{pod}.{service}:7700" for pod in pods]}]
    assert not any(key.endswith("_sd_configs") for key in job)


def _names(value: Yaml) -> list[str]:
    return [str(name) for name in (value if isinstance(value, list) else mapping(value))]
