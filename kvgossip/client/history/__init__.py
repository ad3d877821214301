"""The client API for key history: requests in ``calls``, public methods in ``async_handle``."""
