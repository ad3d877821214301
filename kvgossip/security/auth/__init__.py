"""Client accounts and authentication.

``authenticator.py`` is the entry point. It loads ``accounts_file.py``, serves repeat clients from
``credential_cache.py``, and checks new passwords in ``password_verifier.py`` under ``login_throttle.py``.
The permissions of an account are defined in ``model/permissions.py``.
"""
