"""docs/operations/monitoring.md and a running node agree on all metrics, their types and their labels."""

import json
import re
import time
from io import StringIO
from pathlib import Path

import pytest
from prometheus_client.openmetrics import parser as openmetrics
from prometheus_client.parser import text_string_to_metric_families

from kvgossip.api.http import health
from tests.api.server import RunningServer, disk_node, memory_node, serving
from tests.docs.markdown import read, rows, section
from tests.security.accounts import token, write_accounts
from tests.waiting import until

LABELS_ALLOWED = {"state", "kind", "direction", "peer", "le", "version", "python", "reason"}
LABELS_ALLOWED |= {"members", "path", "mechanism", "method", "status", "result", "port"}
LABELS_ALLOWED |= {"member", "member_zone", "replica_id"}


def scrape_all(server: RunningServer) -> str:
    """Scrape once the first background scan has finished and published its metrics."""
    until(lambda: "kvgossip_keys" in scrape(server), "the first scan")
    return scrape(server)


def scrape(server: RunningServer) -> str:
    response = server.get("/metrics")
    assert response.status == 200
    assert response.headers["content-type"].startswith("text/plain")
    return response.body.decode()


@pytest.mark.slow
@pytest.mark.linux
def test_docs_and_node_agree_on_every_metric_its_type_and_its_labels(tmp_path: Path) -> None:
    with serving(disk_node(tmp_path)) as server:
        families = list(text_string_to_metric_families(scrape_all(server)))
    names = {family.name + "_total" * (family.type == "counter"): family for family in families}
    single, _, histograms = section(read("docs/operations/monitoring.md"), "Metrics").partition("### Latency")
    listed = {
        name: (kind, set(filter(None, labels.split(","))))
        for text, kind in ((" ".join(row[1] for row in rows(single)), None), (histograms, "histogram"))
        for name, labels in re.findall(r"`(kvgossip_\w+)(?:\{(.*?)\})?`", text)
    }
    assert listed.keys() == names.keys()
    for name, family in names.items():
        kind, labels = listed[name]
        assert family.documentation, name
        assert family.type == (kind or ("counter" if name.endswith("_total") else "gauge")), name
        assert all(set(sample.labels) - {"le"} == labels for sample in family.samples), name


def test_names_have_the_prefix_and_base_units_and_no_label_can_hold_a_key() -> None:
    with serving(memory_node()) as server:
        server.put("/v1/kv/some-key", b"1")
        text = scrape(server)
    assert "some-key" not in text
    for family in text_string_to_metric_families(text):
        assert family.name.startswith("kvgossip_")
        assert not re.search(r"_(ms|milliseconds|kb|mb|percent)(_|$)", family.name)
        assert family.documentation
        for sample in family.samples:
            assert set(sample.labels) <= LABELS_ALLOWED


@pytest.mark.parametrize(
    ("accept", "content_type"),
    [
        (None, "text/plain; version=0.0.4"),
        ("*/*", "text/plain; version=0.0.4"),
        ("text/plain;version=0.0.4;q=0.1", "text/plain; version=0.0.4"),
        (
            "application/openmetrics-text;version=1.0.0,text/plain;version=0.0.4",
            "application/openmetrics-text",
        ),
    ],
)
def test_exposition_format_follows_the_accept_header(accept: str | None, content_type: str) -> None:
    """Metricbeat rejects a newer format than it requested."""
    with serving(memory_node()) as server:
        response = server.call("GET", "/metrics", headers={"Accept": accept} if accept else {})
    assert response.headers["content-type"].startswith(content_type)
    assert b"kvgossip_ready 1.0" in response.body
    assert response.body.endswith(b"# EOF\n") == content_type.startswith("application")


def test_both_formats_have_the_same_series() -> None:
    """So dashboards and alerts need not know which one Prometheus has asked for."""
    with serving(memory_node()) as server:
        open_metrics = server.call("GET", "/metrics", headers={"Accept": "application/openmetrics-text"})
        text = scrape(server)
    families = [*openmetrics.text_string_to_metric_families(open_metrics.body.decode())]
    names = {sample.name for family in families for sample in family.samples}
    assert names | {"kvgossip_requests_total"} == {
        sample.name for family in text_string_to_metric_families(text) for sample in family.samples
    }


def test_values_follow_the_node() -> None:
    with serving(memory_node()) as server:
        before = scrape(server)
        server.put("/v1/kv/a", b"1")
        after = scrape(server)
    assert "kvgossip_entries 0.0" in before
    assert "kvgossip_entries 1.0" in after
    assert 'kvgossip_members{state="alive"} 1.0' in after
    assert "kvgossip_commit_duration_seconds_count 2.0" in after, "the start, and the write"


def test_writes_are_counted_by_result_and_requests_without_their_key() -> None:
    with serving(memory_node()) as server:
        before = scrape(server)
        server.put("/v1/kv/a", b"1")
        server.put("/v1/kv/a", b"2", If_None_Match="*")
        server.call("POST", "/v1/batch", b'{"op":"put","kind":"mv","key":"b","value":"1"}\n' * 2)
        server.get("/v1/kv/a?unknown=1")
        server.get("/v1/kv?prefix=a")
        server.call("TRACE", "/v1/kv/a")
        server.get("/nothing/here")
        after = scrape(server)
    assert 'kvgossip_writes_total{result="outcome-unknown"} 0.0' in before, "the first one is an increase"
    assert 'kvgossip_writes_total{result="written"} 3.0' in after
    assert 'kvgossip_writes_total{result="precondition-failed"} 1.0' in after
    counted = {line for line in after.splitlines() if line.startswith("kvgossip_requests_total")}
    assert counted == {
        'kvgossip_requests_total{method="PUT",path="/v1/kv/",status="201"} 1.0',
        'kvgossip_requests_total{method="PUT",path="/v1/kv/",status="412"} 1.0',
        'kvgossip_requests_total{method="POST",path="/v1/batch",status="200"} 1.0',
        'kvgossip_requests_total{method="GET",path="/v1/kv/",status="400"} 1.0',
        'kvgossip_requests_total{method="GET",path="/v1/kv",status="200"} 1.0',
        'kvgossip_requests_total{method="other",path="/v1/kv/",status="405"} 1.0',
        'kvgossip_requests_total{method="GET",path="other",status="404"} 1.0',
        'kvgossip_requests_total{method="GET",path="/metrics",status="200"} 1.0',
    }


def test_each_request_for_data_is_timed_once_but_no_watch_or_admin_request() -> None:
    name = "kvgossip_request_duration_seconds"
    with serving(memory_node()) as server:
        server.put("/v1/kv/a", b"1")
        server.call("POST", "/v1/batch", b'{"op":"put","key":"b","value":"1"}\n')
        server.get("/v1/kv?prefix=a")
        assert server.call("GET", "/v1/kv/a", headers={"If-Match": '"x"'}).status >= 400
        assert server.get("/v1/kv?watch&wait=0").status == 200
        server.get("/v1/status")
        for _ in range(10):
            server.get("/v1/kv/a")
        text = scrape(server)
    hits = sample(text, "kvgossip_read_cache_hits_total")
    counts = [sample(text, f'{name}_count{{kind="{kind}"}}') for kind in ("write", "read")]
    assert hits > 0
    assert counts == [2, 12]


@pytest.mark.linux
def test_merkle_root_and_resident_memory_are_exported() -> None:
    with serving(memory_node()) as server:
        empty = sample(scrape(server), "kvgossip_root")
        server.put("/v1/kv/a", b"1")
        text = scrape(server)
        root = json.loads(server.get("/v1/status").body)["root"]
    assert empty == 0
    assert sample(text, "kvgossip_root") == int(root[:12], 16)
    assert 10 << 20 < sample(text, "kvgossip_resident_memory_bytes") < 4 << 30


def sample(text: str, name: str) -> float:
    return float(next(line.split()[-1] for line in text.splitlines() if line.startswith(f"{name} ")))


def test_livez_fails_when_timers_have_not_run_for_long(monkeypatch: pytest.MonkeyPatch) -> None:
    with serving(memory_node()) as server:
        assert server.get("/livez").status == 200
        monkeypatch.setattr(health, "STALL_S_MAX", -1.0)
        assert server.get("/livez").status == 503


@pytest.mark.slow
def test_invalid_reloaded_file_is_reported_until_it_is_fixed(tmp_path: Path) -> None:
    accounts = write_accounts(tmp_path / "accounts", ada=[token("sesame"), "write app/"])
    good, log = accounts.read_text(), StringIO()
    name = 'kvgossip_files_refused{kind="accounts"}'
    with serving(memory_node(accounts=accounts, open_metrics=True, log_to=log)) as server:
        assert sample(scrape(server), name) == 0
        accounts.write_text("nonsense")
        until(lambda: sample(scrape(server), name) == 1, "the file is refused")
        accounts.write_text(good)
        until(lambda: sample(scrape(server), name) == 0, "the file is accepted")
    assert '"accounts-refused"' in log.getvalue()


def test_remaining_certificate_lifetime_is_exported_by_port() -> None:
    node = memory_node()
    now_s = time.time()
    node.certificate_terms = lambda: [("clients", now_s, now_s + 86_400), ("nodes", 0.0, now_s - 100)]  # type: ignore[method-assign]
    with serving(node) as server:
        text = scrape(server)
    assert 0 < sample(text, 'kvgossip_certificate_remaining_seconds{port="clients"}') <= 86_400
    assert sample(text, 'kvgossip_certificate_remaining_seconds{port="nodes"}') <= -100
    assert 86_399 < sample(text, 'kvgossip_certificate_lifetime_seconds{port="clients"}') < 86_401
