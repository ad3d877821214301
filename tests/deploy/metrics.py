"""Checks PromQL expressions against the metrics that a real node exports."""

import re
from collections.abc import Iterator
from typing import NamedTuple

import promql_parser
from prometheus_client.parser import text_string_to_metric_families

from tests.resp.port import redis_port
from tests.waiting import until

SUFFIXES = {
    "counter": ("_total",),
    "gauge": ("",),
    "histogram": ("_bucket", "_count", "_sum"),
    "info": ("_info",),
}
"""The suffixes of series names, by metric type."""
BUILTIN_SERIES = {
    "up": {"job", "instance"},
    "ALERTS": {"alertname", "alertstate", "severity", "instance", "job"},
}
SCRAPED = {"job", "instance", "cluster"}
"""Labels that Prometheus adds to every series. ``cluster`` is optional, and comes from the user's targets."""
CLUSTER_LABELS = frozenset({"job", "cluster"})
"""The labels that tell clusters apart."""
ON_DISK = {"kvgossip_disk_free_bytes": set[str](), "kvgossip_garbage_bytes": set[str]()}
"""Series that only a node with a data directory exports."""


class Selector(NamedTuple):
    """One series that an expression reads, and the labels that it names."""

    name: str
    labels: frozenset[str]
    range_s: float | None


def series_of_a_node() -> dict[str, set[str]]:
    """Return the name and labels of every series that a node exports."""
    with redis_port() as port:
        server = port.http
        port.connect().pipeline("PING", "GET")  # one command and one error
        server.put("/v1/kv/a", b"1")
        until(lambda: b"kvgossip_keys" in server.get("/metrics").body, "the scrubber's first pass")
        text = server.get("/metrics").body.decode()
    found = dict(ON_DISK)
    for family in text_string_to_metric_families(text):
        labels = {label for sample in family.samples for label in sample.labels}
        if family.name.startswith("kvgossip_peer_") and family.type == "gauge":
            labels |= {"peer"}  # a node alone has none
        if family.name == "kvgossip_member_trouble":
            labels |= {"member", "member_zone", "replica_id", "kind"}  # nor has a healthy one
        if family.name.startswith("kvgossip_certificate_"):
            labels |= {"port"}  # nor has one without TLS
        if family.name == "kvgossip_certificate_info":
            labels |= {"subject"}
        for suffix in SUFFIXES[family.type]:
            found[family.name + suffix] = labels
    return found


def selectors(expression: str) -> list[Selector]:
    """Raises ``ValueError`` if Prometheus would not parse it."""
    found: list[Selector] = []

    def visit(node: promql_parser.Expr) -> bool:
        match node:
            case promql_parser.MatrixSelector():
                found.append(_selector(node.vector_selector, node.range.total_seconds()))
            case promql_parser.VectorSelector():
                found.append(_selector(node, None))
        return True

    promql_parser.walk(promql_parser.parse(expression), visit)
    return found


def grouped_labels(expression: str) -> Iterator[str]:
    """Yield the labels by which an expression groups or joins."""
    for listed in re.findall(r"\b(?:by|on)\s*\(([^)]*)\)", expression):
        yield from (label.strip() for label in listed.split(",") if label.strip())


def cluster_mixers(expression: str) -> list[str]:
    """Return the aggregations, joins and calls in an expression that lose ``job`` or ``cluster``."""
    found: list[str] = []

    def keeps_clusters(modifier: promql_parser.AggModifier | promql_parser.LabelModifier) -> bool:
        if modifier.type in (promql_parser.AggModifierType.By, promql_parser.LabelModifierType.Include):
            return CLUSTER_LABELS.issubset(modifier.labels)
        return CLUSTER_LABELS.isdisjoint(modifier.labels)

    def mixes(node: promql_parser.Expr) -> bool:
        match node:
            case promql_parser.AggregateExpr():
                return node.modifier is None or not keeps_clusters(node.modifier)
            case promql_parser.BinaryExpr() if node.modifier and node.modifier.matching:
                return not keeps_clusters(node.modifier.matching)
            case promql_parser.Call() if node.func.name in ("label_replace", "label_join"):
                return node.args[1].val in CLUSTER_LABELS
            case promql_parser.Call():
                return node.func.name in ("absent", "absent_over_time", "scalar")
        return False

    def visit(node: promql_parser.Expr) -> bool:
        if mixes(node):
            found.append(str(node))
        return True

    promql_parser.walk(promql_parser.parse(expression), visit)
    return found


def check_expression(expression: str, series: dict[str, set[str]]) -> None:
    """Assert that it parses, and asks only for series and labels that exist."""
    known = series | BUILTIN_SERIES
    used = selectors(expression)
    assert used, f"{expression} reads nothing"
    labels: set[str] = set()
    for selector in used:
        assert selector.name in known, f"{selector.name} is no series of a node"
        available = known[selector.name] | SCRAPED
        assert selector.labels <= available, f"{selector.name} has no label {selector.labels - available}"
        labels |= available
    assert set(grouped_labels(expression)) <= labels, expression
    for function in ("rate", "increase"):
        for name in re.findall(rf"\b{function}\((\w+)", expression):
            assert name.endswith(("_total", "_bucket", "_count", "_sum")), f"{function} of the gauge {name}"


def _selector(node: promql_parser.VectorSelector, range_s: float | None) -> Selector:
    matchers = node.matchers.matchers
    return Selector(node.name or "", frozenset(matcher.name for matcher in matchers), range_s)
