"""Turns the measurements of finished runs into JSON, tables and plots. Nothing here talks to a node.

``result`` derives the figures, ``report`` prints them, and ``findings`` describes the ``effects`` of a sweep.
``plot`` saves an image, in which ``heal_plot`` draws one run, or ``sweep_plot`` a sweep. Their axes come from
``plot_scales``.
"""
