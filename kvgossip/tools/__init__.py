"""Programs that move data into and out of a cluster, as its ordinary clients. They know nothing of flags.

``data`` imports and compares, ``apply`` makes keys equal to files, ``mirror`` copies keys to another cluster,
and ``watch`` keeps files and programs up to date. ``remote`` sends their requests, and ``files`` handles
their input and output files. A tool fails by raising ``CommandError``.
"""
