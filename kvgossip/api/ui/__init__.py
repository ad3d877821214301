"""The built-in web UI: its pages, scripts and styles, which ``handlers`` assembles and serves."""
