"""Turns the measurements of finished runs into JSON, tables and plots. Nothing here talks to a node.

``result`` derives the figures, ``report`` prints them, and ``findings`` concludes a sweep.
``plot`` saves an image. ``sweep_plot`` draws the ``sweep_panels`` in it, on the axes of ``plot_scales``.
"""
