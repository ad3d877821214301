"""HTTP building blocks that are independent of the data model.

A handler takes a ``Request`` and returns a ``Response``. It fails by raising a ``ProblemError``, which
becomes a *problem document* (RFC 9457).

In reading order: ``request``, ``response`` and ``problem`` define those types. ``query`` parses the target,
and ``body`` reads the body from a ``body_stream``. ``methods`` and ``cors`` check a request before its
handler runs, and ``finalize`` adds the common headers afterwards. ``session`` carries session tokens, and
``health`` serves the probes.
"""
