"""The operations on the history of keys: policies, listings of versions, and reverts.

* ``policies``, ``purge_markers``: switch history on and off, and erase old values.
* ``versions``: lists the versions of keys.
* ``revert``: the entry points of a revert, which first catches up with the cluster (``sync``).
* ``past_state``, ``revert_plan``, ``revert_result``: find a key's earlier state, plan its revert, commit it.
* ``revert_phases``, ``revert_page``, ``uncovered``: revert a prefix, and report what cannot be restored.
* ``parsing``, ``calendar_time``: parse times and version IDs.
"""
