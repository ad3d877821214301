"""Runs the handshake state machine (``handshake.py``) over a WebSocket, as the dialer or the acceptor.

The dialer speaks first, with a HELLO frame. To save a round trip, that frame may travel in a header of the
WebSocket upgrade request. Both sides then find it in ``sock.early_hello``.
"""

from collections.abc import Awaitable, Callable

from aiohttp import WebSocketError, WSMsgType

from kvgossip.runtime.transport.handshake import Handshake, HandshakeError, PeerHello, encode_rejection
from kvgossip.runtime.transport.websocket import PeerSocket


async def run_handshake(
    sock: PeerSocket, handshake: Handshake, check: Callable[[Handshake], Awaitable[None]]
) -> PeerHello:
    """Complete a handshake, and return the hello of the authenticated peer.

    ``check`` runs after each received frame, before the response is sent, and may raise.

    Raises ``HandshakeError``, ``OSError`` or ``ClientError`` after closing the connection. The reason for a
    local rejection is sent to the peer first.
    """
    try:
        # The dialer gets its HELLO here, and the acceptor gets None.
        frame = handshake.start()
        if sock.early_hello and frame is not None:
            frame = None  # already sent in the upgrade request
        elif sock.early_hello:
            frame = handshake.receive(sock.early_hello)
            await check(handshake)
        while True:
            if frame is not None:
                await sock.send_bytes(frame)
            if handshake.is_done:
                # The last send did not suspend, because a few bytes never fill the buffer. No other task runs
                # before the caller registers the link, so a concurrent handshake with the same peer finds
                # that link and is rejected as a duplicate (``link_opener.py``).
                assert handshake.peer is not None
                return handshake.peer
            frame = handshake.receive(await receive_frame(sock))
            await check(handshake)
    except HandshakeError as error:
        if not error.is_from_peer:
            await sock.send_bytes(encode_rejection(error))
            await sock.close()
        sock.abort()
        raise
    except BaseException:
        sock.abort()
        raise


async def receive_frame(sock: PeerSocket) -> bytes:
    """Return the next binary frame.

    Raises ``HandshakeError`` for any other frame type, and ``ConnectionResetError`` if the connection closes.
    """
    message = await sock.receive()
    if message.type is WSMsgType.BINARY:
        data: bytes = message.data
        return data
    if message.type is WSMsgType.ERROR and isinstance(message.data, WebSocketError):
        raise HandshakeError("it sent something that is not a WebSocket frame, or is too large")
    if message.type in (WSMsgType.TEXT, WSMsgType.PING, WSMsgType.PONG):
        raise HandshakeError("a handshake must use binary frames")
    raise ConnectionResetError("the peer closed the connection")
