"""Client accounts and authentication.

An *account* has a name, permissions (``model/permissions.py``) and *credentials*: passwords and tokens, of
which only hashes are stored. A password hash is deliberately slow, so verified credentials are cached, and
guessing is throttled.

In reading order: ``authenticator`` is the entry point. It loads the ``accounts_file`` into
``active_accounts``, parses each request's ``credentials``, and has ``password_verifier`` check those that are
not cached, against a ``password_hash``. The ``ledger`` holds the accounts that a cluster replicates.
"""
