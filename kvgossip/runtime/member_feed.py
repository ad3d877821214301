"""The public import path of the event kinds that ``Node.on_member`` accepts."""

from kvgossip.runtime.streams.member_feed import MemberEventKind

__all__ = ["MemberEventKind"]
