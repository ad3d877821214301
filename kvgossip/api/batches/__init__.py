"""The batch endpoint, which runs many operations in one request.

The request and the response are JSON Lines, with one line per operation. A line names its operation in
``op``. A *shorthand* line has no ``op`` and is a put, so that the output of a read can be sent back.

In reading order: ``operation`` and ``shorthand_line`` define the lines of a request, and ``line_parser``
explains invalid ones. ``handler`` runs the batch, and writes the lines of the response.
"""
