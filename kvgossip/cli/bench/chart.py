"""Draws a terminal chart of the share of data that is still missing after a partition heals."""

from bisect import bisect_right
from collections.abc import Sequence
from math import ceil

HEIGHT = 8
COLUMNS_MIN, COLUMNS_MAX = 20, 64
_LABELS = {HEIGHT: "100%", HEIGHT // 2: "50%"}
_MARGIN = 5


def chart_lines(points: Sequence[tuple[float, float]], width: int, *, is_ascii: bool = False) -> list[str]:
    """Draw ``points`` as an area chart.

    Each point is a time in seconds, ascending from 0, and a fraction from 0 to 1. The points are marked on
    the time axis. The area keeps its height until the next point, so it is an upper bound between the marks.
    """
    blocks, (axis, tick, corner, line, mark) = (" ...::::#", "|++-^") if is_ascii else (" ▁▂▃▄▅▆▇█", "│┤└─▴")
    columns = max(COLUMNS_MIN, min(COLUMNS_MAX, width - _MARGIN - 2))
    times = [at_s for at_s, _ in points]
    end_s = times[-1]
    shares = [
        points[bisect_right(times, end_s * (column + 0.5) / columns) - 1][1] for column in range(columns)
    ]
    # Block characters divide each row into eight steps, so heights are counted in eighths of a row.
    eighths = [ceil(share * HEIGHT * 8) for share in shares]  # a small remainder stays visible
    lines = []
    for row in range(HEIGHT, 0, -1):
        cells = "".join(blocks[max(0, min(8, height - (row - 1) * 8))] for height in eighths)
        lines.append(f"{_LABELS.get(row, ''):>{_MARGIN - 1}} {tick if row in _LABELS else axis}{cells}")
    sampled = {min(columns - 1, ceil(at_s / end_s * columns - 0.5)) for at_s in times}
    marks = "".join(mark if column in sampled else line for column in range(columns))
    lines.append(f"{'0%':>{_MARGIN - 1}} {corner}{marks}")
    first, middle, last = "0", f"{end_s / 2:.2f}", f"{end_s:.2f} s"
    left = first.ljust((columns - len(middle)) // 2) + middle
    lines.append(" " * (_MARGIN + 1) + left + last.rjust(columns - len(left)))
    lines.append(" " * (_MARGIN + 1) + f"{mark} {len(points)} samples")
    return [line.rstrip() for line in lines]
