"""Commands for the local host: running a node, and managing its data, accounts and certificates.

Start with ``serve``, which uses ``serve_flags``, ``serve_check`` and ``accept_invitation``.
``account`` and ``certs`` (with ``certificate_directory``) manage credentials, and ``compact``, ``repair`` and
``rename`` maintain a node's data.
"""
