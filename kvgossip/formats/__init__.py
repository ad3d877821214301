"""Readers for the files that ``kvgossip import``, ``diff`` and ``apply`` turn into keys.

A file is either *native*, with the JSON lines that ``kvgossip export`` writes, or *foreign*: a configuration
file, a Kubernetes manifest, or an export of Consul or etcd. A native file is only recognized here, because
the caller streams it. A foreign file is parsed in memory, within limits, into keys that have the fields of a
native line. Nothing is printed. A reader returns a *notice*, a one-line warning, for content that it drops or
stores in an unexpected way.

A *flat* file has only simple assignments, without nesting. ``import`` stores its numbers and booleans as text
unless ``--typed`` is given, as it does for a .env file with the same assignments. ``apply`` keeps their
types, and ``diff`` accepts both forms.

The regular expressions repeat possessively, so that they need linear time and constant memory. A repeated
group must be atomic and must not capture, as in ``(?>a|bc)*+``. Before Python 3.11.5, any other group can
keep the input that its last, failed iteration consumed (CPython gh-100061 and gh-106052).

In reading order: ``parsed`` has the options, results and limits. ``detect`` is the entry point, and decodes
the file with ``text_lines``. ``text_formats`` chooses one of the parsers, which are named ``*_file``, and
``tree`` flattens its result into keys. ``kubernetes`` and ``spring_profiles`` interpret the documents of
those two systems. The CLI also uses ``content_type`` and ``text`` on their own.
"""
