"""File input and output for commands: text encodings, content types, backups and atomic writes."""
