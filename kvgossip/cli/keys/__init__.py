"""Commands for individual keys: get, set, put, edit, delete, list and trace.

Start with ``get`` and ``put``. The commands that write share ``values`` and ``write_options``, and ``hints``
explains why a command did not see a name. ``keep_alive`` is ``set --keep-alive``.
"""
