"""Address handling: parsing, DNS resolution of seeds, and choosing the address to advertise.

A node *listens* on a local endpoint, which may be a wildcard, and *advertises* the address at which others
should reach it. Peers identify it by that address, so a node that listens on a wildcard has to infer one.

In reading order: ``endpoint`` parses addresses, and ``origin`` web origins. ``seeds`` keeps the seed names
resolved, using ``resolver``. ``address_from_seeds`` infers the address to advertise at startup, and
``address_discovery`` verifies it with each new peer. ``address_monitor`` notices when it has gone from the
host.
"""
