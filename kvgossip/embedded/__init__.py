"""A node inside the process of an application: ``kvgossip.Node``.

``Node`` subclasses ``AsyncClient``. Each request of the client also carries a ``ClientOperation``, which the
node executes on the service layer instead of sending the request over HTTP.

In reading order: ``node`` starts and stops the node, ``operations`` executes the client's calls, and
``watch`` feeds its watches. ``node_loop`` serves calls from other event loops.
"""
