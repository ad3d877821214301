"""Runs a program that uses the client in a new process, in which it may fork."""

import subprocess
import sys
from textwrap import dedent

from tests.waiting import DEADLINE_S

PREAMBLE = """
import asyncio, ctypes, os, signal, sys, time
from kvgossip import AsyncClient, Client
from tests.waiting import until

def in_child(work, fork=os.fork):
    child = fork()
    if child == 0:
        try:
            work()
            os._exit(0)
        finally:
            sys.excepthook(*sys.exc_info())
            os._exit(1)
    return lambda: os.waitpid(child, 0)[1] == 0

fork_in_c = ctypes.PyDLL(None).fork
"""


def run(server, program, before=""):
    code = dedent(before) + PREAMBLE + f"URL = 'http://127.0.0.1:{server.port}'\n" + dedent(program)
    result = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, timeout=DEADLINE_S)
    assert result.returncode == 0, result.stderr
