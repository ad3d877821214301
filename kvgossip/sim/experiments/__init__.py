"""Experiments that measure replication speed and traffic over many seeds.

``spread``, ``demers``, ``loss``, ``partition``, ``cross_zone`` and ``failure_detection`` each define one
experiment. ``sweep`` runs them, ``result`` defines the stored statistics, and ``report`` and ``plots``
present them.
"""
