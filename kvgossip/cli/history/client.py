"""The client of ``history`` and ``revert``. It rewords a node's errors in terms of their flags."""

import re

from kvgossip.client.errors import RejectedError
from kvgossip.client.http.request import Call, HttpResponse
from kvgossip.terminal.exit_code import CommandError, ExitCode
from kvgossip.tools.remote.client import Client
from kvgossip.tools.remote.reply import exit_code_of

_PARAMETER = re.compile(r"^(?=(keep|versions|since|to|ttl) (must|applies) )")
"""Matches where ``--`` is inserted, so that the node's "keep must ..." becomes "--keep must ..."."""
_SELF_EXPLANATORY = ("bad-parameter", "no-history", "no-version-value", "unknown-version", "version-expired")
"""The error types (``problem``) for which only the ``detail`` field of the response is shown.

Their ``title`` field would only repeat the detail, or name a part of the HTTP request.
"""


class HistoryClient(Client):
    def call[T](self, call: Call[T]) -> T:
        def read(reply: HttpResponse) -> T:
            try:
                return call.read(reply)
            except RejectedError as error:
                if error.problem in _SELF_EXPLANATORY or (error.problem and error.status == 400):
                    raise _command_error(error, reply.detail) from None
                raise

        return super().call(call._replace(read=read))


def _command_error(error: RejectedError, detail: str) -> CommandError:
    message = _PARAMETER.sub("--", detail) if error.problem in _SELF_EXPLANATORY else str(error)
    if error.problem == "version-expired":
        message += ", as in --ttl 1h"
    code = ExitCode.USAGE if error.status == 400 else exit_code_of(error.status)
    return CommandError(message, code, status=error.status)
