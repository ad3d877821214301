"""A request, the connection that it goes on, and which node is asked next."""
