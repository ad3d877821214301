"""File input and output for commands: files or stdin, backups, secrets, temporary files and atomic writes."""
