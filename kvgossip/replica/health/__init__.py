"""What a node observes about itself and its cluster.

``reporter`` publishes the node's load and health problems, ``lag`` estimates how far it is behind, and
``scrubber`` checks its rows. ``traffic_stats`` counts its messages, and ``aggregation`` sums up the cluster.
"""
