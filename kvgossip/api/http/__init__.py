"""HTTP building blocks that are independent of the data model: requests, responses and errors."""
