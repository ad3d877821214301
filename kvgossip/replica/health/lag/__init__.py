"""Estimates how far this node is behind its peers, and how fast it is catching up.

*Lag* is the entries that this node should already have. An entry is *overdue* if it was written more than a
few seconds ago. Entries that are merely in flight do not count, so ordinary write load never shows as lag.
Writes on the other side of a network partition are unknown until it heals.

A *catch-up* is a period in which missed entries arrive, by *repair* (anti-entropy).
A peer that sends them is a *source*, and its *backlog* is the number still to come. No
message states that number, so it is estimated. A *stall* is a peer that is reachable and has data that this
node lacks, but does not deliver it.

The package only observes: it sends nothing, draws no random numbers and has no deadline.

In reading order: ``meter`` observes what arrives and builds the ``Lag`` report
(``interface/status.py``), ``sources`` estimates the backlogs, and ``stalls`` detects stalls.
``arrivals`` is separate: it measures how late each write arrives, for the replication lag histogram.
"""
