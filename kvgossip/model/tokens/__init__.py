"""Authenticated tokens that a client receives from one node and may present to any other.

* ``causal_context``: the version vector that a client has read for one ``mv`` key.
* ``envelope``: the MAC and base64 wrapping of the two tokens below.
* ``session_token``: read-your-writes and monotonic reads across nodes.
* ``watch_token``: the position from which a watch resumes (see ``node/watches``).
* ``checkpoints``: stored node clocks that keep watch tokens short.
"""
