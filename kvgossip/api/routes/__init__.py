"""The route table: each endpoint's handler, permissions, responses and possible errors.

Routes are the single source for the router, ``/openapi.json`` and the endpoint tables in docs/.

In reading order: ``route`` defines a route, and ``adapters`` call its handler. ``keys``, ``collections``,
``history`` and ``admin`` list the routes, and ``table`` collects them. ``openapi`` generates the document,
with the bodies of ``schemas``.
"""
