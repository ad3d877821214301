"""Estimates the work of cleaning the version history, so that one step does not delay clients for long.

The unit is relative: 1 is the work of scanning two rows. ``retention.py`` ends a step at its budget.
"""

BYTES_PER_COST = 4 << 10
SCANNED_ROWS_PER_COST = 2
DECODE_COST = 2
WRITE_COST = 3
ARRIVAL_LOOKUPS_COST = 4
PAGE_LOOKUPS_COST = 8


class CleanupCost:
    def __init__(self) -> None:
        self.total = 0

    def reset(self) -> None:
        self.total = 0

    def add_page(self, row_count: int) -> None:
        """Charge for scanning one page of a key's records."""
        self.total += PAGE_LOOKUPS_COST + row_count // SCANNED_ROWS_PER_COST

    def add_arrival(self) -> None:
        """Charge for checking one record from a peer."""
        self.total += ARRIVAL_LOOKUPS_COST

    def add_bytes_read(self, size: int) -> None:
        self.total += size // BYTES_PER_COST

    def add_decode(self) -> None:
        self.total += DECODE_COST

    def add_write(self) -> None:
        self.total += WRITE_COST
