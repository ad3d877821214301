"""Administrative endpoints: membership, status, metrics, backups and fault injection."""
