"""Commands for individual keys: get, set, put, edit, delete, list and trace."""
