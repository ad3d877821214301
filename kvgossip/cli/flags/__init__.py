"""Argument parsing, and resolution of settings from flags, environment variables and files.

A command declares only its flags. Nearly every flag also becomes a *setting*, which a variable or a TOML file
can supply: ``--peer-listen`` gives ``KVGOSSIP_PEER_LISTEN`` and the key ``peer_listen``.

In reading order: ``setting`` defines one setting, ``command_settings`` derives those of a command, and
``configuration`` resolves their values, with ``config_file``. ``parser`` extends argparse, and consults
``suggestions`` after a mistake. The other modules define flags that commands share.
"""
