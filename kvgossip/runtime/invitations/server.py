"""How a node answers whoever has an invitation: ``POST /v1/peer/invitations/ID`` on its port for nodes.

``security/invitation.py`` has the exchange. Only who proves the key of an invitation gets an answer; to all
others the port behaves as if there were none. Without TLS there is no answer either, because the last one has
the secret.
"""

import asyncio
import json
from base64 import b64encode
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from pathlib import Path
from time import time

from aiohttp import web

from kvgossip.model.cluster_secret import mac, mac_is_valid
from kvgossip.model.ids import Address
from kvgossip.model.member import NODE_NAME_CHARS_MAX
from kvgossip.runtime.addresses.interfaces import normal
from kvgossip.runtime.invitations.store import InvitationFolder
from kvgossip.runtime.secret_file import SecretFileError, read_secret_file
from kvgossip.security.auth.authenticator import ReportEvent
from kvgossip.security.invitation import Issued, Use, answered, asked, is_applicant, is_id
from kvgossip.security.tls.certificate import channel_binding, hash_seen_by_acceptor

INVITATIONS_PATH = "/v1/peer/invitations/"
PROOF = "Kvgossip-Proof"
QUESTION_BYTES_MAX = 4_096
"""The largest question with an invitation that is read."""
SEEDS_MAX = 16
"""How many members a newcomer is told of. It learns of the others from them."""
TAPPED = (
    "something between the two hosts intercepts TLS, so the secret was not sent: let them connect directly"
)


@dataclass(frozen=True, slots=True)
class Inviter:
    """What a node hands out to the machines that it has invited."""

    node: str
    cluster: str
    secret_file: Path
    members: Callable[[], Sequence[Address]]
    """Other members, by the addresses that they advertise."""


class Inviting:
    """Answers on the port for nodes. ``report`` logs what became of an invitation, never its key."""

    def __init__(self, data_dir: Path, inviter: Inviter, report: ReportEvent) -> None:
        self._folder = InvitationFolder(data_dir)
        self._inviter = inviter
        self._report = report

    async def answer(self, request: web.BaseRequest) -> web.Response | None:
        """None if the request does not prove that it has an invitation of this node."""
        id_ = request.path.removeprefix(INVITATIONS_PATH)
        shown = hash_seen_by_acceptor(request.get_extra_info)
        binding = channel_binding(request.get_extra_info("ssl_object"))
        length = request.content_length
        if not (shown and is_id(id_) and length is not None and length <= QUESTION_BYTES_MAX):
            return None
        body = await request.read()
        with suppress(OSError, ValueError):
            issued = await asyncio.to_thread(self._folder.find, id_)
            proof = bytes.fromhex(request.headers.get(PROOF, ""))
            if issued is not None and mac_is_valid(issued.key, asked(id_, body), proof):
                question, host = _document(body), normal(request.remote or "")
                if _is_relayed(question, shown=shown, binding=binding):
                    status, said = self._refuse(issued, host, TAPPED)
                else:
                    status, said = await self._reply(issued, question, host)
                text = json.dumps({**said, "certificate": shown.hex()}).encode()
                return web.Response(
                    status=status,
                    body=text,
                    content_type="application/json",
                    headers={PROOF: mac(issued.key, answered(proof, text)).hex()},
                )
        return None

    async def _reply(
        self, issued: Issued, question: dict[str, object], host: str
    ) -> tuple[int, dict[str, object]]:
        """The status and the document of the answer to a question that is proven."""
        if question.get("is_new") is True:  # from `kvgossip invite`
            self._report("invitation-made", {"id": issued.id, "ends": int(issued.ends_s)})
        applicant = question.get("applicant")
        if applicant is None:
            return 200, {"node": self._inviter.node, "cluster": self._inviter.cluster}
        if not is_applicant(applicant):
            return self._refuse(issued, host, "the applicant ID is malformed")
        return await self._take_in(issued, str(applicant), _name_in(question), host)

    async def _take_in(
        self, issued: Issued, applicant: str, name: str, host: str
    ) -> tuple[int, dict[str, object]]:
        """Hand out the secret, if this applicant is the first that asks for it."""
        try:
            secret = await asyncio.to_thread(read_secret_file, self._inviter.secret_file)
        except SecretFileError as error:
            return self._refuse(issued, host, f"the secret of {self._inviter.node} {error}")
        use = Use(applicant, time(), name, host)
        found = await asyncio.to_thread(self._folder.use, issued.id, use)
        if found is None:  # somebody has deleted the file a moment ago
            found = replace(issued, is_taken_back=True)
        if not found.is_for(applicant, use.at_s):
            again = f"run `kvgossip invite` again on {self._inviter.node}"
            return self._refuse(issued, host, f"the invitation {found.told(use.at_s)}; {again}")
        self._report("invitation-used", {"id": issued.id, "newcomer": name, "from": host})
        seeds = list(dict.fromkeys(self._inviter.members()))[:SEEDS_MAX]
        return 200, {
            "node": self._inviter.node,
            "cluster": self._inviter.cluster,
            "secret": b64encode(secret).decode(),
            "seeds": seeds,
        }

    def _refuse(self, issued: Issued, host: str, reason: str) -> tuple[int, dict[str, object]]:
        self._report("invitation-refused", {"id": issued.id, "from": host, "reason": reason})
        return 403, {"refused": reason}


def _document(body: bytes) -> dict[str, object]:
    """Raises ``ValueError``."""
    with suppress(RecursionError):
        found = json.loads(body)
        if isinstance(found, dict):
            return found
    raise ValueError("the request body must be a JSON object")


def _is_relayed(question: dict[str, object], *, shown: bytes, binding: bytes) -> bool:
    """True if the newcomer sees another certificate or TLS session than this node.

    Release 0.3.0 sends no channel binding. A relay cannot remove one, because the question is proven.
    """
    is_other_session = "binding" in question and question["binding"] != binding.hex()
    return is_other_session or question.get("certificate") != shown.hex()


def _name_in(question: dict[str, object]) -> str:
    """What the newcomer calls itself, so that it can be shown."""
    name = str(question.get("node", ""))[:NODE_NAME_CHARS_MAX]
    return name if name.isprintable() else ""
