"""TLS for client and peer ports.

In reading order: ``certificate`` loads and tests a certificate, ``contexts`` reloads it for a port, and
``acceptor`` accepts connections with it. Without a certificate, the peer port of a node with a secret uses
``self_signed``, whose key reaches OpenSSL through ``pipes``. ``chain`` finds the certificate that expires
first, and ``diagnosis`` explains why files were refused. ``certificate_authority`` issues the certificates of
a cluster.
"""
