"""Measures cost in function calls, which do not depend on the load of the machine."""

import gc
import sys
from collections.abc import Callable
from types import FrameType


def count_calls(action: Callable[[], None]) -> int:
    """Count the Python and C function calls that ``action`` makes on this thread.

    The garbage collector is disabled, so that finalizers from other tests are not counted.
    """
    count = 0

    def on_profile_event(frame: FrameType, event: str, argument: object) -> None:
        nonlocal count
        count += event in ("call", "c_call")

    gc.disable()
    sys.setprofile(on_profile_event)
    try:
        action()
    finally:
        sys.setprofile(None)
        gc.enable()
    return count
