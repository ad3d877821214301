"""The tables of ``python -m bench visibility``."""

from collections.abc import Sequence

from bench.harness.environment import Result, mechanism_note

CASES = {
    "kvgossip": "kvgossip",
    "kvgossip_majority": "kvgossip, `copies=majority`",
    "etcd_leader": "etcd, at the leader",
    "etcd_follower": "etcd, at a follower",
}


def render_visibility(result: Result) -> str:
    """Render the median and the p99 of each case and cluster size."""
    heading = f"write{mechanism_note(result)}"
    rows = [[heading, "nodes", "acknowledged", "at another node", "at all nodes"]]
    for point in result["points"]:
        for case, title in CASES.items():
            if f"{case}_ack_p50_ms" in point["median"]:
                cells = [_median_and_p99(point["median"], f"{case}_{at}") for at in ("ack", "first", "last")]
                rows.append([title, str(point["parameters"]["nodes"]), *cells])
    first = result["points"][0]
    return (
        f"{render_table(rows)}\n`{result['command']}`, {first['runs']} runs of"
        f" {first['parameters']['writes']} writes, etcd {first['parameters']['versions']['etcd']}\n"
    )


def format_ms(milliseconds: float) -> str:
    return f"{milliseconds:.1f} ms" if milliseconds < 10 else f"{milliseconds:,.0f} ms"


def render_table(rows: Sequence[Sequence[str]]) -> str:
    head, *body = (f"| {' | '.join(row)} |\n" for row in rows)
    return "".join([head, "|---" + "|--:" * (len(rows[0]) - 1) + "|\n", *body])


def _median_and_p99(figures: dict[str, float], name: str) -> str:
    median, p99 = format_ms(figures[f"{name}_p50_ms"]), figures.get(f"{name}_p99_ms")
    return median if p99 is None else f"{median} ({p99:,.0f})"
