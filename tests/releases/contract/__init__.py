"""The contract: the Python names, flags, JSON fields and files that the last release's user docs show.

A *pin* is a line of ``names.txt``. ``generate.py`` writes that file at each release, and ``test_names.py``
checks it against the current code.
"""
