"""The table that compares the replication log with rumors (``python -m bench mechanisms``)."""

from bench.harness.environment import Result

FANOUT = 2
REAL_NODES = 5
CLUSTERS = {"real": (REAL_NODES, False), "simulated": (REAL_NODES, True), "large": (32, True)}
"""The number of nodes, and whether they are simulated."""


def render_mechanisms(result: Result) -> str:
    median = result["median"]
    lines = [
        "| nodes | mechanism | latency: median, p99 | duplicates per write and node"
        " | CPU time per write: plain, majority | heal |",
        "|---|---|--:|--:|--:|--:|",
    ]
    for cluster, (node_count, is_simulated) in CLUSTERS.items():
        for mechanism, title in (("rumors", f"gossip, fan-out {FANOUT}"), ("log", "log")):
            p50_ms, p99_ms = (median[f"{cluster}_replication_p{rank}_ms_{mechanism}"] for rank in (50, 99))
            cpu_ms = [median[f"{load}_cpu_us_{mechanism}"] / 1_000 for load in ("put", "majority")]
            cells = (
                f"{node_count} {'simulated' if is_simulated else 'real'}",
                title,
                f"{p50_ms:.0f} ms, {p99_ms:.0f} ms",
                f"{median[f'{cluster}_duplicates_per_write_per_node_{mechanism}']:.1f}",
                "–" if is_simulated else ", ".join(f"{each:.1f} ms" for each in cpu_ms),
                f"{median[f'{cluster}_converged_s_{mechanism}']:.2f} s",
            )
            lines.append(f"| {' | '.join(cells)} |")
    return "\n".join([*lines, ""])
