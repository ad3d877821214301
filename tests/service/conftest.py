import asyncio

from tests.runtime.coroutine_tests import running_with

pytest_pyfunc_call = running_with(asyncio.run)
