"""Cluster-wide counts, sums and averages by push-sum gossip.

Source: Kempe, Dobra, Gehrke, "Gossip-Based Computation of Aggregate Information" (2003).

* ``push_sum``: one run of the algorithm, called an epoch, with retransmission of lost shares.
* ``epochs``: starts epochs periodically and keeps the latest estimate.

The aggregated values and their arithmetic are in ``model/aggregate.py``.
"""
