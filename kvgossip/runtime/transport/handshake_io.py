"""Carries one opening handshake over a WebSocket, from the first frame to the last."""

from collections.abc import Awaitable, Callable

from aiohttp import WebSocketError, WSMsgType

from kvgossip.runtime.transport.handshake import Handshake, HandshakeError, PeerHello, encode_rejection
from kvgossip.runtime.transport.websocket import PeerSocket


async def run_handshake(
    sock: PeerSocket, handshake: Handshake, check: Callable[[Handshake], Awaitable[None]]
) -> PeerHello:
    """Carry out a handshake. Returns the peer, which has then proven that it holds the secret.

    ``check`` is called after each frame of the peer, before the answer to it, and may raise. Raises
    ``HandshakeError`` (the peer gets the reason, unless the reason came from it), ``OSError``,
    ``ClientError``. The connection is then gone.
    """
    try:
        frame = handshake.start()
        if sock.early_hello and frame is not None:
            frame = None  # the upgrade request has carried it
        elif sock.early_hello:
            frame = handshake.receive(sock.early_hello)
            await check(handshake)
        while True:
            if frame is not None:
                await sock.send_bytes(frame)
            if handshake.is_done:
                # The last send did not suspend (a few bytes never fill a buffer), so nothing happens between
                # it and the caller, who opens the link. The rule about duplicates needs that.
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
    """The next binary frame. Raises ``HandshakeError`` for any other, ``ConnectionResetError`` at the end."""
    message = await sock.receive()
    if message.type is WSMsgType.BINARY:
        data: bytes = message.data
        return data
    if message.type is WSMsgType.ERROR and isinstance(message.data, WebSocketError):
        raise HandshakeError("it sent something that is not a WebSocket frame, or is too large")
    if message.type in (WSMsgType.TEXT, WSMsgType.PING, WSMsgType.PONG):
        raise HandshakeError("a handshake must use binary frames")
    raise ConnectionResetError("the peer closed the connection")
