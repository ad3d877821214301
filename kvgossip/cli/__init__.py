"""The ``kvgossip`` command-line interface.

``main`` is the entry point. Each command has its own module, whose ``add_command`` defines the arguments and
whose ``run`` returns an exit code. Only the requested command is loaded, and its heavier imports are
``lazy`` to keep startup fast. A command fails by raising ``CommandError``.

The commands are grouped by subject. They resolve their settings with ``flags``, and print their results with
the ``terminal`` package. Anything more than a few requests is done by ``tools`` or ``lab``.

Commands address four *kinds* of data, each with its own namespace: ``kv`` (last-write-wins) keys, ``mv``
(multi-value) keys, sets and maps. Each element of a set or map is a key of its own, and both it and its
collection can have a TTL.
"""
