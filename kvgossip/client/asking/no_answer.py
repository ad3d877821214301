"""Re-exports two exception classes under the module name that pickles of release 0.4.0 contain."""

from kvgossip.client.http.connection_errors import ForeignResponse, TimedOut

__all__ = ["ForeignResponse", "TimedOut"]
