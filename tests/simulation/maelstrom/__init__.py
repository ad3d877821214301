"""An adapter that runs a ``Replica`` under Jepsen's Maelstrom. ``__main__`` says how to use it."""
