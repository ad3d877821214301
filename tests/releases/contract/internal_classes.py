"""Classes that may move or be renamed, but whose members are pinned. Keys: headings of ``names.txt``."""

from kvgossip.api.batches.line_parser import _KeyOnlyLine, _SingleValueLine
from kvgossip.api.batches.operation import Add, Delete, Get, Put, Touch
from kvgossip.api.batches.results import (
    ErrorLineResult,
    KvLineResult,
    LineResult,
    MvLineResult,
    WriteLineResult,
)
from kvgossip.api.batches.shorthand_line import ShorthandLine, ShorthandSibling
from kvgossip.api.http.problem import Problem
from kvgossip.client.async_client import AsyncMv
from kvgossip.client.async_collections import AsyncNamed
from kvgossip.client.client import Mv
from kvgossip.client.collections import Named
from kvgossip.client.views import MapItems, MapValues
from kvgossip.model.aggregate import Estimate
from kvgossip.model.health import HealthProblem
from kvgossip.model.history.record import Source
from kvgossip.model.ids import Kind
from kvgossip.model.member import AccountMode, Load, Member, MemberClaim, MemberState
from kvgossip.model.redis_offer import RedisRole
from kvgossip.node.interface.effects import MemberEvent
from kvgossip.runtime.activities import Activity
from kvgossip.runtime.memory_limit import MemorySizes
from kvgossip.runtime.streams.member_feed import EndReason
from kvgossip.runtime.telemetry.log import Level, Log
from kvgossip.runtime.transport.compression import Compression
from kvgossip.runtime.transport.link import LinkCounters
from kvgossip.runtime.transport.wan.tuning import CongestionControl
from kvgossip.security.auth.active_accounts import AccountChanges
from kvgossip.service.confirmation import Cause
from kvgossip.service.errors import Reason
from kvgossip.service.key_browser import Page
from kvgossip.service.mirror_markers import Link, Marker
from kvgossip.sim.case import Report
from kvgossip.sim.experiments.result import Curve, Result, ResultRow, Sample
from kvgossip.sim.glomers import Score
from kvgossip.sim.recording import Recording
from kvgossip.sim.swim.bounds import Series
from kvgossip.store.backup_format import About

INTERNAL_CLASSES = {
    # Public objects return, hold or accept these.
    "internal Mv": Mv,
    "internal AsyncMv": AsyncMv,
    "internal Named": Named,
    "internal AsyncNamed": AsyncNamed,
    "internal MapItems": MapItems,
    "internal MapValues": MapValues,
    "internal MemberEvent": MemberEvent,
    "internal Member": Member,
    "internal MemberClaim": MemberClaim,
    "internal Load": Load,
    "internal MemberState": MemberState,
    "internal Log": Log,
    "internal Level": Level,
    "internal CongestionControl": CongestionControl,
    "internal Compression": Compression,
    # Their fields or members become JSON, URLs, log fields, metrics or the contents of files.
    "internal About": About,
    "internal _SingleValueLine": _SingleValueLine,
    "internal _KeyOnlyLine": _KeyOnlyLine,
    "internal Get": Get,
    "internal Delete": Delete,
    "internal Put": Put,
    "internal Add": Add,
    "internal Touch": Touch,
    "internal LineResult": LineResult,
    "internal WriteLineResult": WriteLineResult,
    "internal KvLineResult": KvLineResult,
    "internal MvLineResult": MvLineResult,
    "internal ErrorLineResult": ErrorLineResult,
    "internal ShorthandSibling": ShorthandSibling,
    "internal ShorthandLine": ShorthandLine,
    "internal Estimate": Estimate,
    "internal Page": Page,
    "internal LinkCounters": LinkCounters,
    "internal AccountChanges": AccountChanges,
    "internal AccountMode": AccountMode,
    "internal Activity": Activity,
    "internal Cause": Cause,
    "internal EndReason": EndReason,
    "internal HealthProblem": HealthProblem,
    "internal RedisRole": RedisRole,
    "internal Link": Link,
    "internal Marker": Marker,
    "internal MemorySizes": MemorySizes,
    "internal Kind": Kind,
    "internal Source": Source,
    "internal Problem": Problem,
    "internal Reason": Reason,
    "internal Report": Report,
    "internal Score": Score,
    "internal Series": Series,
    "internal Recording": Recording,
    "internal Result": Result,
    "internal ResultRow": ResultRow,
    "internal Curve": Curve,
    "internal Sample": Sample,
}
