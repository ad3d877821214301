"""Files of other stores and tools, which ``kvgossip import`` reads."""
