"""The Redis protocol (RESP2 and RESP3): a front end on the service layer, with no rules about data."""
