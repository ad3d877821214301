"""Authenticated tokens that a client receives from one node and may present to any other.

A token describes what its client has seen as a set of dots, which mean the same on every node. It comes back
as untrusted input, so it carries a MAC that is keyed from the cluster secret. While the secret is being
rotated, a MAC made with any accepted secret is valid.

* ``causal_context``: the context of an ``mv`` key.
* ``envelope``: the MAC and base64 wrapping of the two tokens below. Both stay short by omitting the writes
  within the GC horizon, which they name by its ID.
* ``session_token``: read-your-writes and monotonic reads across nodes.
* ``watch_token``: the position from which a watch resumes (see ``replica/watches``).
"""
