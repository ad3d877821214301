"""The history of keys: its calls and results, and the object that offers them to applications."""
