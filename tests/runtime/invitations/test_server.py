"""A node hands its secret to one machine for each invitation, and tells all others why they get none."""

import asyncio
import json
import ssl
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack, asynccontextmanager, closing
from http.client import HTTPSConnection
from pathlib import Path
from time import time

import pytest

from kvgossip.model.cluster_secret import mac
from kvgossip.runtime.addresses.endpoint import Endpoint
from kvgossip.runtime.event_loop import run
from kvgossip.runtime.invitations import client as invited
from kvgossip.runtime.invitations.client import NotReachedError, Welcome, reach
from kvgossip.runtime.invitations.server import INVITATIONS_PATH, PROOF
from kvgossip.runtime.invitations.store import InvitationFolder
from kvgossip.security.invitation import Invitation, InvitationError, Issued, Use, asked
from kvgossip.security.tls.certificate import Certificate, CertificateFiles, hash_shown_on, new_client_context
from tests.runtime.nodes import Loopback, started
from tests.security.certificates import write_certificate

SECRET = b"a secret of the cluster\n"
APPLICANT, OTHER = "a" * 32, "b" * 32


@asynccontextmanager
async def inviter(folder: Path):
    """A node that can invite, with its invitations."""
    (folder / "file").write_bytes(SECRET)
    async with AsyncExitStack() as stack:
        node = Loopback(
            "n1",
            data_dir=folder / "n1",
            secret_file=folder / "file",
            peer_tls_cert=write_certificate(folder / "n1.pem"),
        )
        await started(stack, node)
        yield node, InvitationFolder(folder / "n1")


def invitation_of(node: Loopback, issued: Issued, *more: str) -> Invitation:
    return Invitation(issued.id, issued.key, (*more, node.peer))


def joined(invitation: Invitation, applicant: str = APPLICANT) -> Welcome:
    return reach(invitation, new_client_context()).take_in(applicant, "n2")


async def refusal(invitation: Invitation, applicant: str = APPLICANT) -> str:
    with pytest.raises(InvitationError) as caught:
        await asyncio.to_thread(joined, invitation, applicant)
    return str(caught.value)


def events(node: Loopback) -> list[dict[str, object]]:
    node.log.close()
    found = [json.loads(line) for line in node.lines.getvalue().splitlines()]
    return [event for event in found if event["event"].startswith("invitation-")]


def test_the_secret_goes_to_one_applicant_who_may_ask_again(tmp_path: Path) -> None:
    async def main() -> None:
        async with inviter(tmp_path) as (node, folder):
            issued = folder.make(time(), 60)
            invitation = invitation_of(node, issued)
            await asyncio.to_thread(reach, invitation, new_client_context(), is_new=True)
            for _ in range(2):
                welcome = await asyncio.to_thread(joined, invitation)
                assert welcome == Welcome("test", SECRET, (node.peer,))
            told = await refusal(invitation, OTHER)
            assert "was used at" in told
            assert "by n2 from 127.0.0.1: if that was not you, change the secret" in told
            assert "run `kvgossip invite` again on n1" in told
            made, used, _, refused = events(node)
            assert made["event"] == "invitation-made"
            assert (used["event"], used["newcomer"], used["from"]) == ("invitation-used", "n2", "127.0.0.1")
            assert refused["event"] == "invitation-refused"
            text = node.lines.getvalue()
            assert issued.key.hex() not in text
            assert SECRET.decode().strip() not in text

    run(main())


def test_an_ended_one_and_one_that_was_taken_back_are_told_apart(tmp_path: Path) -> None:
    async def main() -> None:
        async with inviter(tmp_path) as (node, folder):
            ended, taken = folder.make(time() - 61, 60), folder.make(time(), 60)
            folder.take_back(taken.id)
            assert "the invitation expired at " in await refusal(invitation_of(node, ended))
            assert "the invitation was revoked" in await refusal(invitation_of(node, taken))

    run(main())


@pytest.mark.long
def test_of_many_machines_at_once_one_gets_the_secret_and_all_others_the_reason(tmp_path: Path) -> None:
    async def main() -> None:
        async with inviter(tmp_path) as (node, folder):
            invitation = invitation_of(node, folder.make(time(), 60))
            loop = asyncio.get_running_loop()
            with ThreadPoolExecutor(12) as machines:  # the node needs the threads of the loop
                asked = [
                    loop.run_in_executor(machines, joined, invitation, f"{number:032x}")
                    for number in range(12)
                ]
                answers = await asyncio.gather(*asked, return_exceptions=True)
            refused = [answer for answer in answers if isinstance(answer, InvitationError)]
            assert len(refused) == 11
            assert all("was used" in str(answer) for answer in refused)

    run(main())


@pytest.mark.long
def test_without_the_key_there_is_no_invitation(tmp_path: Path) -> None:
    """Whatever is sent, the answer is the 404 that everybody gets, and nothing is used up."""

    def status(node: Loopback, path: str, body: bytes, proof: str) -> int:
        host, port = Endpoint.parse(node.peer)
        connection = HTTPSConnection(host, port, context=new_client_context(), timeout=10)
        connection.request("POST", path, body, {PROOF: proof})
        found = connection.getresponse().status
        connection.close()
        return found

    async def main() -> None:
        async with inviter(tmp_path) as (node, folder):
            issued = folder.make(time(), 60)
            place = INVITATIONS_PATH + issued.id
            for path, body, proof in (
                (place, b"{}", "00" * 16),
                (place, b"{}", "no hex"),
                (place, b"x" * 5_000, "00" * 16),
                (INVITATIONS_PATH + "00000000", b"{}", "00" * 16),
                (INVITATIONS_PATH + "../secret", b"{}", "00" * 16),
                (INVITATIONS_PATH, b"{}", ""),
            ):
                assert await asyncio.to_thread(status, node, path, body, proof) == 404
            forged = Invitation(issued.id, bytes(16), (node.peer,))
            assert "does not know this invitation" in await refusal(forged)
            twice = Invitation(
                issued.id, bytes(16), (node.peer, f"localhost:{Endpoint.parse(node.peer).port}")
            )
            assert (await refusal(twice)).count("does not know") == 1, "two addresses, one reason"
            assert not events(node)
            assert folder.find(issued.id) == issued

    run(main())


def test_a_question_that_is_garbled_but_proven_harms_nothing(tmp_path: Path) -> None:
    async def main() -> None:
        async with inviter(tmp_path) as (node, folder):
            issued = folder.make(time(), 60)
            there = await asyncio.to_thread(reach, invitation_of(node, issued), new_client_context())
            with pytest.raises(InvitationError, match="malformed"):
                await asyncio.to_thread(there.take_in, "../../secret", "n2")
            assert folder.find(issued.id) == issued

    run(main())


@pytest.mark.parametrize("shown", ["between.pem", "n1.pem"], ids=["its own", "that of the node"])
def test_whoever_decrypts_on_the_way_gets_nothing_and_both_sides_say_so(tmp_path: Path, shown: str) -> None:
    write_certificate(tmp_path / "between.pem")

    async def main() -> None:
        async with inviter(tmp_path) as (node, folder):
            between = Certificate.load(CertificateFiles(tmp_path / shown))
            seen = bytearray()

            async def copy(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
                while data := await reader.read(65_536):
                    seen.extend(data)
                    writer.write(data)
                writer.close()

            async def meet(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
                there, back = await asyncio.open_connection(*Endpoint.parse(node.peer), ssl=between.client)
                await asyncio.gather(copy(reader, back), copy(there, writer), return_exceptions=True)

            server = await asyncio.start_server(meet, "127.0.0.1", 0, ssl=between.server)
            issued = folder.make(time(), 60)
            address = Endpoint.of(server.sockets[0]).address
            tapped = Invitation(issued.id, issued.key, (address,))
            assert "intercepts TLS" in await refusal(tapped)
            server.close()
            (refused,) = events(node)
            assert "intercepts TLS" in str(refused["reason"])
            assert b"certificate" in seen, "it has read along"
            assert APPLICANT.encode() not in seen
            assert issued.key.hex().encode() not in seen
            assert folder.find(issued.id) == issued
            assert (await asyncio.to_thread(joined, invitation_of(node, issued))).secret == SECRET

    run(main())


def test_a_newcomer_without_a_channel_binding_as_in_release_0_3_0_is_answered(tmp_path: Path) -> None:
    def ask(address: str, issued: Issued) -> int:
        with closing(HTTPSConnection(*Endpoint.parse(address), context=new_client_context())) as connection:
            connection.connect()
            body = json.dumps({"certificate": hash_shown_on(connection.sock).hex()}).encode()
            proof = mac(issued.key, asked(issued.id, body)).hex()
            connection.request("POST", INVITATIONS_PATH + issued.id, body, {PROOF: proof})
            return connection.getresponse().status

    async def main() -> None:
        async with inviter(tmp_path) as (node, folder):
            assert await asyncio.to_thread(ask, node.peer, folder.make(time(), 60)) == 200

    run(main())


def test_an_answer_that_is_lost_is_given_again_to_the_same_applicant_alone(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """As after a crash of the node that invites, between its decision and its answer."""

    async def main() -> None:
        async with inviter(tmp_path) as (node, folder):
            issued = folder.make(time(), 60)
            folder.use(issued.id, Use(APPLICANT, time(), "n2", "127.0.0.1"))
            assert "was used" in await refusal(invitation_of(node, issued), OTHER)
            assert (await asyncio.to_thread(joined, invitation_of(node, issued))).secret == SECRET

    run(main())


def test_the_addresses_are_tried_in_their_order_and_each_failure_is_told(tmp_path: Path) -> None:
    async def main() -> None:
        async with inviter(tmp_path) as (node, folder):
            issued = folder.make(time(), 60)
            nobody, wrong = "127.0.0.1:1", "127.0.0.1:0"
            welcome = await asyncio.to_thread(joined, invitation_of(node, issued, nobody, wrong))
            assert welcome.seeds == (node.peer,)
            lost = Invitation(issued.id, issued.key, (nobody, node.settings.listen))
            assert "127.0.0.1:1: nothing listens there" in await refusal(lost)

    run(main())


def test_a_node_that_does_not_answer_may_be_asked_again(tmp_path: Path) -> None:
    with pytest.raises(NotReachedError):
        reach(Invitation("cf3841cc", bytes(16), ("127.0.0.1:1",)), new_client_context())


def test_a_node_with_an_authority_asks_for_a_certificate(tmp_path: Path) -> None:
    ca = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    ca.load_cert_chain(write_certificate(tmp_path / "n1.pem"))
    ca.load_verify_locations(cadata=(tmp_path / "n1.pem").read_text())
    ca.verify_mode = ssl.CERT_REQUIRED

    async def main() -> None:
        server = await asyncio.start_server(lambda reader, writer: None, "127.0.0.1", 0, ssl=ca)
        address = Endpoint.of(server.sockets[0]).address
        said = await refusal(Invitation("cf3841cc", bytes(16), (address,)))
        assert "if it uses --tls-ca, give this node --tls-cert and --tls-ca too" in said
        server.close()

    run(main())


def test_a_connection_leads_to_the_node_that_has_proven_itself_or_nowhere(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Python's client would open another connection by itself, perhaps to somebody else."""
    monkeypatch.setattr(invited, "ANSWER_TIMEOUT_S", 5.0)

    async def main() -> None:
        async with inviter(tmp_path) as (node, folder):
            issued = folder.make(time(), 60)
            there = await asyncio.to_thread(reach, invitation_of(node, issued), new_client_context())
            there.close()
            with pytest.raises(NotReachedError):
                await asyncio.to_thread(there.take_in, APPLICANT, "n2")
            assert folder.find(issued.id) == issued

    run(main())
