"""Presents the results of finished runs as tables and plots.

``report`` prints them. ``plot`` saves an image, in which ``heal_plot`` draws one run, or ``sweep_plot`` a
sweep. Their axes come from ``plot_scales``.
"""
