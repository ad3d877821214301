"""Checks how every front end reacts to a node that is sick or behind.

A *condition* is a fault of one node of three, the *subject*. An *observer* is a client or a peer that may
react to it, and that is given the subject first. ``table.py`` has one row for each condition and one column
for each observer.
"""
