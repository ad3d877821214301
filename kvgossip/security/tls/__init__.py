"""TLS for client and peer ports: loading, reloading and issuing certificates, and accepting connections."""
