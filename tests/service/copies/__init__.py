"""Every kind of request with ``copies``, through every front end, in every state of a cluster.

A *cell* is one request through one front end, with keys of its own. Its data is written in two steps, *old*
and *latest*, between which a node can restart or fall behind. All cells go to the node ``own``.

``requests`` has the rows of the table, ``front_ends`` its columns, and ``test_table`` the states with their
outcomes. ``cluster`` runs the nodes, and ``cells`` sends the requests and checks the results.
"""
