"""Client authentication (``auth/``), TLS (``tls/``) and invitations for new nodes."""
