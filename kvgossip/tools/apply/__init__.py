"""Updates keys to match files, for ``kvgossip apply``.

``files`` reads all files, and ``writer`` plans and writes the differences.
"""
