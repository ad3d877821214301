"""Code shared by the HTTP and Redis ports: accepting connections and closing them gracefully.

A TCP reset leaves a client unable to tell whether its request was executed, so the ports avoid causing one.
``listener`` serves a port, and protects the connections that it has not accepted yet when it closes.
``lingering_close`` protects the last response on a connection. ``connection_limits`` decides how many
connections the ports hold.
"""
