"""The endpoints for the history of keys: policies, versions, purges and reverts."""
