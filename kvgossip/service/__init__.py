"""The operations of the store, for every front end: permission, readiness, session, and the work itself."""
