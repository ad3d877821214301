"""A node inside the process of an application: ``kvgossip.Node``.

``node`` subclasses ``AsyncClient``. Instead of sending HTTP requests, it calls the service layer directly
through ``operations``, ``history`` and ``watch``.
"""
