"""A simulator for the SWIM membership protocol alone: up to a thousand nodes, without data.

``node`` and ``cluster`` run the production protocol in simulated time. ``experiments`` checks failure
detection and recovery, and ``bounds`` checks that overhead stays bounded.

``swim_report.py`` runs the full-size experiments, and prints the first paragraph of each one's docstring.
``mutants`` lists the bugs that they must detect.

``replica/membership/swim`` defines the terms. A *false down* is a responsive node being declared down. A
*frozen* node is paused, and its frames queue up until it is thawed.
"""
