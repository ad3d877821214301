"""The HTTP/1.1 server: connection handling and request parsing, with bounded time and memory.

The *head* of a request is its request line and its headers. httptools (the Node.js parser) validates a head,
unless an equivalent one is cached.

In reading order: ``connection`` is the state machine of one client, and ``request_reader`` splits its input
into requests, using ``head_parser``, ``header_validation`` and ``head_cache``. ``response_writer`` deals with
unsent output and slow readers. ``interfaces`` connects a connection to the listener and the fast path.

Source: RFC 9112. Each module cites the sections that it implements.
"""
