"""A faster way to build named tuples, for writes of ``kv`` keys and for loops over rows."""

new_tuple = tuple.__new__
"""``new_tuple(Dot, (writer, counter))`` equals ``Dot(writer, counter)``, in about half the time.

The constructor of a ``NamedTuple`` is a Python function that calls ``tuple.__new__``, and this skips that
call. It is an alias, because a wrapper would add the call again. A single use saves too little to
measure, but those of a write add up to a few percent of a pipelined ``SET``. Elsewhere, use the constructor.

Pass every field, in order. No defaults are applied, and neither Python nor mypy checks the fields.
"""
