"""Runs each ``async def`` test of a directory on a new event loop.

A ``conftest.py`` chooses the loop, as in ``pytest_pyfunc_call = running_with(asyncio.run)``.
"""

import inspect
from collections.abc import Callable, Coroutine
from contextlib import AsyncExitStack

import pytest


def running_with(run: Callable[[Coroutine], object]) -> Callable[[pytest.Function], bool | None]:
    """Return the hook. A fixture that is an ``AsyncExitStack`` closes on the loop, after the test."""

    def pytest_pyfunc_call(pyfuncitem: pytest.Function) -> bool | None:
        test = pyfuncitem.obj
        if not inspect.iscoroutinefunction(test):
            return None
        arguments = {name: pyfuncitem.funcargs[name] for name in inspect.signature(test).parameters}
        stacks = [value for value in pyfuncitem.funcargs.values() if isinstance(value, AsyncExitStack)]

        async def main() -> None:
            async with AsyncExitStack() as outer:
                for stack in stacks:
                    await outer.enter_async_context(stack)
                await test(**arguments)

        run(main())
        return True

    return pytest_pyfunc_call
