"""The batch endpoint, which runs many operations in one request, encoded as JSON Lines."""
