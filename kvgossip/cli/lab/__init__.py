"""The flags and reports of ``kvgossip bench``, ``demo`` and ``sim``. ``lab`` does the work."""
