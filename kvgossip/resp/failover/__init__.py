"""Failover for Sentinel clients, which are given all nodes as their sentinels.

A *discovery* is a client's question for the master of a *service*, whose name matters only for the choice of
an address. The node *names* a member in response, or *declines*. A *sentinel connection* is one on which a
client discovers, or listens for *announcements* such as ``+switch-master``. Its data uses other connections.

``coordinator`` decides whom the node names, and ``discoveries`` remembers who has asked and finds the
address. ``announcements`` tells the subscribers and wins back the clients that a minority has misled, and
``reminders`` those that wait at a former master. ``client`` classifies connections, and the commands are in
``commands/sentinel.py``.

Source: https://redis.io/docs/latest/develop/reference/sentinel-clients/
"""
