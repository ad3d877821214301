"""Readers for the files that ``kvgossip import``, ``diff`` and ``apply`` turn into keys.

A *native* file has the JSON lines that ``kvgossip export`` writes, and is streamed by the caller. A *foreign*
one is a configuration file, a Kubernetes manifest, or an export of Consul or etcd. It is parsed in memory,
within limits. A *notice* is a one-line warning about content that is dropped or stored in an unexpected way.

``detect`` is the entry point. It chooses one of the parsers, which are named ``*_file``, and ``tree``
flattens their result into keys. Regular expressions repeat possessively, so that they take linear time.
"""
