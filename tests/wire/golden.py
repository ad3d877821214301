"""A sample of every message and its bytes, on which mixed-version clusters rely."""

from kvgossip.model.aggregate import Mass
from kvgossip.model.causality.dot import Dot
from kvgossip.model.ids import Address, Generation, Key, ReplicaId, StartNumber
from kvgossip.model.member import Load, Member, MemberClaim, MemberState
from kvgossip.model.pubsub import ProcessId, Topic, TopicKind, WriteRange
from kvgossip.wire import messages
from kvgossip.wire.handling import Lane

R1, R2 = ReplicaId(0x0102030405060708), ReplicaId(7)
INFO = messages.ReplicaInfo(R1, Generation(2), StartNumber(3), 4)
SUSPECT = MemberClaim(Generation(2), 300, MemberState.SUSPECT)
DIGEST = messages.MemberDigest(R2, 5, SUSPECT)
CLAIM = messages.Claim(R2, SUSPECT, R1)
RECORD = messages.MemberRecord(
    Member(
        R2,
        Generation(2),
        5,
        "n1",
        Address("10.0.0.1:7701"),
        "10.0.0.1:7700",
        "0.1.0",
        "paris",
        1,
        (("rack", "7"),),
        ("disk-full",),
        Load(1_000, 2, 300, 40_000_000, 1 << 40),
        0x0123456789ABCDEF0123456789ABCDEF,
    ),
    SUSPECT,
)
ENTRY = messages.InlineEntry(Key(b"\x01key"), b"entry")
OFFER = messages.Offer(Key(b"\x02big"), 0xFEDC, 70_000, (Dot(R1, 9), Dot(R2, 1)))
ROOT = 0x0123456789ABCDEF0123456789ABCDEF
CHILDREN = messages.RangeChildren(0xAB, 8, bytes(range(16)))
ROWS = messages.RangeRows(0xABC, 12, bytes(range(24)))
EIGHT, NINE, SIXTEEN = bytes(range(8)), bytes(range(9)), bytes(range(16))
MASS = Mass(0.5, 1.25, (10.0, 0.0, 1.5, 1e9, 5e12), (8, 0, 1, 1 << 29, 1 << 41), (9, 0, 2, 1 << 30, 1 << 42))
STREAM = messages.StreamId(ProcessId(ReplicaId(1), Generation(2)), ProcessId(ReplicaId(3), Generation(4)), 5)
TOPIC = Topic(TopicKind.CHANNEL, b"c")
PART = messages.MessagePart(TOPIC, b"m", is_last=True, after=WriteRange(ReplicaId(1), 8, 9))
MESSAGES: dict[str, messages.Message] = {
    "Hello of a cluster": messages.Hello(
        INFO, None, False, messages.NO_START, bytes(range(16)), 7, True, True, features=0
    ),
    "Hello with an alias": messages.Hello(
        INFO, None, False, messages.NO_START, bytes(range(16)), aliases=(messages.AddressAlias("a:1", "b:1"),)
    ),
    "Hello of a standalone node": messages.Hello(
        INFO, None, False, messages.NO_START, bytes(range(16)), standalone=messages.Standalone.CLOSED
    ),
    "Hello of a member": messages.Hello(
        INFO,
        INFO,
        True,
        INFO.start_number,
        bytes(range(16)),
        7,
        True,
        True,
        messages.DiscoveryState.SETTLED,
        True,
        "n1",
        features=0,
    ),
    "Ping": messages.Ping(7, R2, 1_700_000_000_000),
    "Ack": messages.Ack(7, 0xFEDC, 1_700_000_000_000),
    "PingReq": messages.PingReq(7, R2),
    "Nack": messages.Nack(7),
    "MemberSyn": messages.MemberSyn((DIGEST,), True),
    "MemberAck": messages.MemberAck((DIGEST,), (RECORD,), (CLAIM,), (R1,), True),
    "MemberAck2": messages.MemberAck2((RECORD,), (CLAIM,)),
    "MemberNews": messages.MemberNews((RECORD,), (CLAIM,)),
    "RumorPush": messages.RumorPush(7, (ENTRY,), (OFFER,)),
    "RumorAnswer": messages.RumorAnswer(7, b"\x01\x00"),
    "RumorAnswer with a conflict": messages.RumorAnswer(7, b"\x01", has_contested=True, writer=5),
    "RumorPull": messages.RumorPull(),
    "RumorPush of a batch": messages.RumorPush(9, (), (), arc_end=5, wait_ms=120),
    "RumorIds": messages.RumorIds(2, (messages.RumorId(9, 100, is_offer=True, dots=b"dots"),)),
    "RumorFeedback": messages.RumorFeedback(2, (8,), (9,)),
    "EarlyAck": messages.EarlyAck(7, (8, 9)),
    "RumorConfirmation": messages.RumorConfirmation(7, (8, 9)),
    "ChunkAsk": messages.ChunkAsk(OFFER.key, OFFER.digest, 65_536),
    "Chunk": messages.Chunk(OFFER.key, OFFER.digest, 65_536, b"chunk"),
    "ExchangeOpen": messages.ExchangeOpen(11, 12, ROOT, 1_000, 13),
    "ExchangeOpen when behind": messages.ExchangeOpen(11, 12, ROOT, 1_000, 13, 14, True, 15),
    "ExchangeOpened": messages.ExchangeOpened(11, ROOT, 1_000, 13, EIGHT),
    "Compare": messages.Compare(11, 1, (CHILDREN,), (ROWS,)),
    "Compared": messages.Compared(11, 1, (CHILDREN,), (ROWS,), (ENTRY,), (OFFER,), EIGHT, NINE),
    "Compared with an earlier row": messages.Compared(11, 1, (), (), (), (), EIGHT, b"", 1),
    "Compare of journals": messages.Compare(11, 1, (), (), 9, (messages.RangeSums(7, EIGHT),)),
    "Compared journals": messages.Compared(
        11, 1, (), (), (), (), b"", b"", 0, (messages.RangeChanges(7, 99, SIXTEEN[:12]),)
    ),
    "Fetch": messages.Fetch(11, 2, SIXTEEN, b"\x01key"),
    "Fetched": messages.Fetched(11, 2, (ENTRY,), (OFFER,), 1, 99, b"\x01key"),
    "Give": messages.Give(11, 3, (ENTRY,), (OFFER,)),
    "Give of a later entry": messages.Give(11, 3, (ENTRY,), (), 1),
    "DeltaOpen": messages.DeltaOpen(11, 1, b"clock", b"\x01key"),
    "DeltaOpened": messages.DeltaOpened(11, 1, b"clock", b"", 5),
    "Fetch of a delta": messages.Fetch(11, 2, b"", b"", 9, is_delta=True),
    "Fetched delta": messages.Fetched(11, 2, (ENTRY,), (), 0, 0, b"", b"\x01key", 4),
    "Give of a delta": messages.Give(11, 3, (ENTRY,), (), 0, b"\x01key", 4),
    "Given": messages.Given(11, 3, 2),
    "Given beside another key": messages.Given(11, 3, 0, EIGHT),
    "ClockShare": messages.ClockShare(11, 4, 0, b"clock", ROOT),
    "ClockShared": messages.ClockShared(11, 4, 1, b"clock", ROOT),
    "ExchangeOver": messages.ExchangeOver(11, is_busy=False),
    "RootAsk": messages.RootAsk(5),
    "RootAnswer": messages.RootAnswer(5, ROOT, 1_000, 13),
    "WriterAsk": messages.WriterAsk(StartNumber(3), R1),
    "WriterAnswer": messages.WriterAnswer(StartNumber(3), R1, 4, 5),
    "ClockAsk": messages.ClockAsk(7, ROOT),
    "ClockTold": messages.ClockTold(7, 5, 6, b"clock"),
    "HorizonDraft": messages.HorizonDraft(7, b"clock"),
    "HorizonCovered": messages.HorizonCovered(7),
    "HorizonShare": messages.HorizonShare(b"frontier"),
    "RangeAsk": messages.RangeAsk(9, Dot(R1, 4), 1_000, 2),
    "WriteAsk": messages.WriteAsk(9, Dot(R1, 4), 1_000),
    "GatewayAsk": messages.GatewayAsk("eu", 250),
    "GatewayAnswer": messages.GatewayAnswer("eu", messages.GatewayOutcome.FAILED),
    "Via": messages.Via(("a:1",), "b:2", b"frame", Lane.WRITES, may_transit=True),
    "Ack with a summary": messages.Ack(
        1, 2, 3, (messages.ZoneSummary("eu", 4, 5, 6, (messages.MemberTime(R2, 8),), (R2,)),)
    ),
    "MemberSyn with buckets": messages.MemberSyn((), is_complete=False, buckets=b"abcd"),
    "ClockAsk for a group": messages.ClockAsk(1, 2, ("a:1",)),
    "ClockTold for a group": messages.ClockTold(1, 2, 3, b"", 4, 5, ("a:1",)),
    "HorizonDraft for a group": messages.HorizonDraft(1, b"c", ("a:1",)),
    "HorizonCovered for a group": messages.HorizonCovered(1, 5, ("a:1",)),
    "HorizonShare for a zone": messages.HorizonShare(b"h", is_for_zone=True),
    "RouteAsk": messages.RouteAsk("eu"),
    "SnapshotAsk": messages.SnapshotAsk(1, "a", 2, 3),
    "SnapshotCancel": messages.SnapshotCancel(is_link_slow=True),
    "SnapshotBlock": messages.SnapshotBlock(1, 2, 3, b"d"),
    "SentinelReferral": messages.SentinelReferral("::1", b"a", is_named=True),
    "LedgerAsk": messages.LedgerAsk(1, "a", (2,), (b"c",)),
    "LedgerTold": messages.LedgerTold(1, (2,), (b"c",), (3,), "d"),
    "RouteAnswer": messages.RouteAnswer("eu", is_reachable=True),
    "RumorPush to relay": messages.RumorPush(7, (), (), relay_to=("eu",)),
    "ChannelPush": messages.ChannelPush(
        STREAM, 6, (messages.TopicCount(TOPIC, 7),), ends_snapshot=True, parts=(PART,)
    ),
    "ChannelProbe": messages.ChannelProbe(STREAM, 6, 7),
    "ChannelAck": messages.ChannelAck(STREAM, 6, 0, via=(STREAM.origin,)),
    "HandoverAsk": messages.HandoverAsk(),
    "HandoverTold": messages.HandoverTold(Generation(3), stays=True, clock=b"c"),
    "RowAsk": messages.RowAsk(9, (messages.RowVersion(ENTRY.key, 5),)),
    "RowTold": messages.RowTold(9, 3, (ENTRY,), ()),
    "RangeAsk for parts": messages.RangeAsk(9, Dot(R1, 4), 1_000, 2, wants_parts=True),
    "WriteTold of a part": messages.WriteTold(9, has_write=False, part=b"clock"),
    "WriteTold with a conflict": messages.WriteTold(9, has_write=True, contested=b"clock", writer=5),
    "WriteTold": messages.WriteTold(9, has_write=True),
    "AggregatePush": messages.AggregatePush(17, R1, 70_000, 6_250, MASS),
    "AggregateAnswer": messages.AggregateAnswer(17, R1, 70_000),
}
GOLDEN: dict[str, str] = {
    "Hello of a cluster": "01990194cf010203040506070802030490c200c410000102030405060708090a0b0c0d0e0f07c3c3",
    "Hello of a standalone node": (
        "01dc00150194cf010203040506070802030490c200c410000102030405060708090a0b0c0d0e0f00c2c200c2a0000000"
        "00c2c2c29002"
    ),
    "Hello with an alias": (
        "01dc00140194cf010203040506070802030490c200c410000102030405060708090a0b0c0d0e0f00c2c200c2a0000000"
        "00c2c2c29192a3613a31a3623a31"
    ),
    "Hello of a member": (
        "019c0194cf010203040506070802030494cf0102030405060708020304c303c410000102030405060708090a0b0c0d0e"
        "0f07c3c303c3a26e31"
    ),
    "Ping": "0194020707cf0000018bcfe56800",
    "Ack": "01940307cdfedccf0000018bcfe56800",
    "PingReq": "0193040707",
    "Nack": "01920507",
    "MemberSyn": "01930a919307059302cd012c01c3",
    "MemberAck": (
        "01960b919307059302cd012c01919f070205a26e31ad31302e302e302e313a37373031ad31302e302e302e313a373730"
        "30a5302e312e30a57061726973019192a47261636ba13791a96469736b2d66756c6c95cd03e802cd012cce02625a00cf"
        "0000010000000000c4100123456789abcdef0123456789abcdefcd012c019193079302cd012c01cf0102030405060708"
        "91cf0102030405060708c3"
    ),
    "MemberAck2": (
        "01930c919f070205a26e31ad31302e302e302e313a37373031ad31302e302e302e313a37373030a5302e312e30a57061"
        "726973019192a47261636ba13791a96469736b2d66756c6c95cd03e802cd012cce02625a00cf0000010000000000c410"
        "0123456789abcdef0123456789abcdefcd012c019193079302cd012c01cf0102030405060708"
    ),
    "MemberNews": (
        "01930d919f070205a26e31ad31302e302e302e313a37373031ad31302e302e302e313a37373030a5302e312e30a57061"
        "726973019192a47261636ba13791a96469736b2d66756c6c95cd03e802cd012cce02625a00cf0000010000000000c410"
        "0123456789abcdef0123456789abcdefcd012c019193079302cd012c01cf0102030405060708"
    ),
    "RumorPush": (
        "019414079192c404016b6579c405656e7472799194c40402626967c4100000000000000000000000000000fedcce0001"
        "11709292cf010203040506070809920701"
    ),
    "RumorAnswer": "01931507c4020100",
    "RumorAnswer with a conflict": "01951507c40101c305",
    "RumorPull": "019116",
    "RumorPush of a batch": "019a14099090909090c20578",
    "RumorIds": "0193180291940964c3c404646f7473",
    "RumorFeedback": "0194190291089109",
    "EarlyAck": "01931b07920809",
    "RumorConfirmation": "01931a07920809",
    "ChunkAsk": "01941ec40402626967c4100000000000000000000000000000fedcce00010000",
    "Chunk": "01951fc40402626967c4100000000000000000000000000000fedcce00010000c4056368756e6b",
    "ExchangeOpen": (
        "0196280b0cc4100123456789abcdef0123456789abcdefcd03e8c4100000000000000000000000000000000d"
    ),
    "ExchangeOpen when behind": (
        "0199280b0cc4100123456789abcdef0123456789abcdefcd03e8c4100000000000000000000000000000000d0ec30f"
    ),
    "ExchangeOpened": (
        "0196290bc4100123456789abcdef0123456789abcdefcd03e8c4100000000000000000000000000000000dc408000102"
        "0304050607"
    ),
    "Compare": (
        "01952a0b019193ccab08c410000102030405060708090a0b0c0d0e0f9193cd0abc0cc418000102030405060708090a0b"
        "0c0d0e0f1011121314151617"
    ),
    "Compared": (
        "01992b0b019193ccab08c410000102030405060708090a0b0c0d0e0f9193cd0abc0cc418000102030405060708090a0b"
        "0c0d0e0f10111213141516179192c404016b6579c405656e7472799194c40402626967c4100000000000000000000000"
        "000000fedcce000111709292cf010203040506070809920701c4080001020304050607c409000102030405060708"
    ),
    "Compared with an earlier row": "019a2b0b0190909090c4080001020304050607c40001",
    "Compare of journals": "01972a0b01909009919207c4080001020304050607",
    "Compared journals": "019b2b0b0190909090c400c4000091930763c40c000102030405060708090a0b",
    "Fetch": ("01952c0b02c410000102030405060708090a0b0c0d0e0fc404016b6579"),
    "Fetched": (
        "01982d0b029192c404016b6579c405656e7472799194c40402626967c4100000000000000000000000000000fedcce00"
        "0111709292cf0102030405060708099207010163c404016b6579"
    ),
    "Give": (
        "01952e0b039192c404016b6579c405656e7472799194c40402626967c4100000000000000000000000000000fedcce00"
        "0111709292cf010203040506070809920701"
    ),
    "Give of a later entry": "01962e0b039192c404016b6579c405656e7472799001",
    "DeltaOpen": "0195620b01c405636c6f636bc404016b6579",
    "DeltaOpened": "0196630b01c405636c6f636bc40005",
    "Fetch of a delta": "01972c0b02c400c40009c3",
    "Fetched delta": "019a2d0b029192c404016b6579c405656e747279900000c400c404016b657904",
    "Give of a delta": "01982e0b039192c404016b6579c405656e7472799000c404016b657904",
    "Given": "01942f0b0302",
    "Given beside another key": "01952f0b0300c4080001020304050607",
    "ClockShare": "0196300b0400c405636c6f636bc4100123456789abcdef0123456789abcdef",
    "ClockShared": "0196310b0401c405636c6f636bc4100123456789abcdef0123456789abcdef",
    "ExchangeOver": "0193320bc2",
    "RootAsk": "01923c05",
    "WriterAsk": "01933e03cf0102030405060708",
    "WriterAnswer": "01953f03cf01020304050607080405",
    "RootAnswer": ("01953d05c4100123456789abcdef0123456789abcdefcd03e8c4100000000000000000000000000000000d"),
    "RangeAsk": "0195560992cf010203040506070804cd03e802",
    "WriteAsk": "0194500992cf010203040506070804cd03e8",
    "GatewayAsk": "019354a26575ccfa",
    "GatewayAnswer": "019355a2657502",
    "Via": "01966791a3613a31a3623a32c4056672616d6501c3",
    "Ack with a summary": "0195030102039196a26575040506919207089107",
    "MemberSyn with buckets": "01940a90c2c40461626364",
    "ClockAsk for a group": "01944001c4100000000000000000000000000000000291a3613a31",
    "ClockTold for a group": "019841010203c400040591a3613a31",
    "HorizonDraft for a group": "01944201c4016391a3613a31",
    "HorizonCovered for a group": "019443010591a3613a31",
    "HorizonShare for a zone": "019344c40168c3",
    "RouteAsk": "019257a26575",
    "SnapshotAsk": "01955d01a1610203",
    "SnapshotCancel": "019266c3",
    "SnapshotBlock": "01955e010203c40164",
    "SentinelReferral": "01945fa33a3a31c40161c3",
    "LedgerAsk": "01956001a161910291c40163",
    "LedgerTold": "01966101910291c401639103a164",
    "RouteAnswer": "019358a26575c3",
    "RumorPush to relay": "019714079090909091a26575",
    "ChannelPush": "01965a93920102920304050691929200c4016307c391949200c40163c4016dc393010809",
    "ChannelProbe": "01945b93920102920304050607",
    "ChannelAck": "01955c9392010292030405060091920102",
    "HandoverAsk": "019152",
    "HandoverTold": "01945303c3c40163",
    "RowAsk": "019364099192c404016b6579c41000000000000000000000000000000005",
    "RowTold": "01956509039192c404016b6579c405656e74727990",
    "RangeAsk for parts": "0196560992cf010203040506070804cd03e802c3",
    "WriteTold of a part": "01945109c2c405636c6f636b",
    "WriteTold with a conflict": "01965109c3c400c405636c6f636b05",
    "WriteTold": "01935109c3",
    "ClockAsk": "01934007c4100123456789abcdef0123456789abcdef",
    "ClockTold": "019541070506c405636c6f636b",
    "HorizonDraft": "01934207c405636c6f636b",
    "HorizonCovered": "01924307",
    "HorizonShare": "019244c40866726f6e74696572",
    "AggregatePush": (
        "01964611cf0102030405060708ce00011170cd186a95cb3fe0000000000000cb3ff400000000000095cb402400000000"
        "0000cb0000000000000000cb3ff8000000000000cb41cdcd6500000000cb4292309ce540000095080001ce20000000cf"
        "000002000000000095090002ce40000000cf0000040000000000"
    ),
    "AggregateAnswer": "01944711cf0102030405060708ce00011170",
}
