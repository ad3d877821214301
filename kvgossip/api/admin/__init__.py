"""What people who run nodes ask for: members, status, metrics, backups."""
