"""``python -m bench NAME [options]``: run one benchmark, print its figures, keep them as JSON."""

import sys
from importlib import import_module
from pathlib import Path

from bench.checkout import write_bytecode
from bench.interpreter import explain_refusal, is_optimized

NAMES = (
    "batch",
    "client",
    "cluster",
    "crash",
    "docker",
    "endpoints",
    "exchange",
    "failover",
    "forgetting",
    "growth",
    "history",
    "idle",
    "join",
    "latency",
    "members",
    "memory",
    "merge",
    "page",
    "partition",
    "peers",
    "redis",
    "report",
    "resume",
    "serf",
    "sets",
    "spread",
    "stall",
    "starts",
    "tls",
    "wan",
    "watch",
)


def main() -> int:
    if len(sys.argv) < 2 or sys.argv[1] not in NAMES:
        print(f"usage: python -m bench NAME [options], NAME one of: {', '.join(NAMES)}", file=sys.stderr)
        return 2
    if sys.argv[1] != "report" and not is_optimized():
        print(explain_refusal(), file=sys.stderr)  # before the runs, which may take long
        if "--report" in sys.argv:
            return 1
    write_bytecode(Path(__file__).resolve().parent.parent)
    import_module(f"bench.{sys.argv[1]}").main(sys.argv[2:])
    return 0


if __name__ == "__main__":
    sys.exit(main())
