"""The ``kvgossip`` command-line interface.

``main.py`` is the entry point. Each command has its own module, whose ``add_command`` defines the arguments
and whose ``run`` returns an exit code. Commands import their heavier dependencies inside ``run`` to keep
startup fast.
"""
