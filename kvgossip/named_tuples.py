"""A faster way to build named tuples, for loops over the rows of a listing, a scan or a transfer."""

new_tuple = tuple.__new__
"""``new_tuple(Dot, (writer, counter))`` equals ``Dot(writer, counter)``, in about half the time.

The constructor of a ``NamedTuple`` is a Python function that calls ``tuple.__new__``, and this skips that
call. It is an alias, because a wrapper would add the call again. It saves 0.1 µs, which no benchmark
shows in code that runs once per request.

Pass every field, in order. No defaults are applied, and neither Python nor mypy checks the fields.
"""
