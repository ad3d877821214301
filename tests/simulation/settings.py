"""Draws the settings of the nodes in a run of ``run.py``."""

from dataclasses import replace
from random import Random

from kvgossip.config import Tuning

RUMOR_FANOUTS = (2, 2, 2, 4, 3, 1)
RUMOR_NODE_COUNTS_MIN = (3, 4, 4, 5)
"""Among three nodes, the writer itself reaches all others, so most runs with ``rumors`` have more."""
WIDE_FANOUT = 32


def wide_writers_of(seed: int) -> tuple[bool, ...]:
    """Return, for the nodes in turn, whether they keep the settings of ``draw_tuning``.

    Such a writer sends to all its peers, or else every write is a single-key rumor without a ring. A quarter
    of the runs have only such nodes, and an eighth have both kinds.

    Four consecutive seeds share the choice, so that each also meets ``uses_snapshots``.
    """
    match seed // 4 % 8:
        case 3 | 7:
            return (True,)
        case 2:
            return (False, True)
        case _:
            return (False,)


def draw_rumor_tuning(rng: Random, tuning: Tuning) -> Tuning:
    """Return ``tuning`` as ``--mechanism rumors`` with a random ``--fanout`` would change it."""
    fanout = rng.choice(RUMOR_FANOUTS)
    return replace(tuning, rumor_ring=True, fanout=fanout, own_fanout=fanout)


def uses_snapshots(seed: int) -> bool:
    """In every fourth run, an empty node asks for a snapshot however few rows its peers have."""
    return seed % 4 == 3


def draw_tuning(rng: Random) -> Tuning:
    """Draw the settings of a run, with a wide writer or no ring. A quarter of the seeds change no more.

    With at most fifty keys, only small limits exercise deep Merkle tree levels and chunked transfers.
    """
    if rng.random() < 0.25:
        return Tuning(own_fanout=WIDE_FANOUT)
    return Tuning(
        own_fanout=(own_fanout := rng.choice((1, WIDE_FANOUT))),
        rumor_ring=own_fanout > 1,
        batch_bytes_max=rng.choice((256 << 10, 1 << 10)),
        batch_rows_max=rng.choice((512, 4)),
        inline_bytes_max=(inline_bytes_max := rng.choice((64 << 10, 100))),
        rumor_inline_bytes_max=min(inline_bytes_max, 4 << 10),
        fanout=rng.choice((1, 2, 4)),
        exchange_interval_ms=rng.choice((1_000, 5_000, 10_000)),
        exchange_timeout_ms=rng.choice((300, 1_000)),
        exchange_tries_max=rng.choice((2, 8)),
        exchange_requests_max=rng.choice((1, 8)),
        exchange_sessions_max=rng.choice((1, 32)),
        probe_interval_ms=rng.choice((1_000, 3_000)),
        rows_listed_max=rng.choice((1, 4, 16)),
        rumors_hot_max=rng.choice((4, 50_000)),
        hot_after_exchange_max=rng.choice((2, 32)),
        expired_kept_ms=rng.choice((10_000, 30_000)),
        frontier_interval_ms=rng.choice((6_000, 20_000, 120_000)),
    )
