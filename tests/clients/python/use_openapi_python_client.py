"""Uses the client of ``openapi-python-client``, and prints what it saw. Arguments: URL TOKEN."""

import json
import sys
import time
from io import BytesIO

from kvgossip_client import AuthenticatedClient, Client, models
from kvgossip_client.api.keys import (
    delete_kv,
    get_kv,
    get_map,
    get_mv,
    get_set,
    list_kv,
    patch_map,
    post_batch,
    post_kv,
    post_map,
    post_set,
    put_kv,
    put_map,
    put_mv,
    put_set,
)
from kvgossip_client.api.operators import get_cluster_members, get_status
from kvgossip_client.types import File


def file(content: bytes) -> File:
    return File(BytesIO(content))


url, token = sys.argv[1:]
client = AuthenticatedClient(url, token=token) if token else Client(url)
seen: dict[str, object] = {}

put_kv.sync("app/a b", client=client, body=file("grüß".encode()))
seen["text"] = get_kv.sync("app/a b", client=client).payload.read().decode()
put_kv.sync("app/binary", client=client, body=file(b"\x00\xff\x80\n"))
seen["binary"] = list(get_kv.sync("app/binary", client=client).payload.read())

put_kv.sync("app/month", client=client, body=file(b"x"), ttl=30 * 86400)
items = list_kv.sync(client=client, prefix="app/", values=True).items
seen["keys"] = [item.key for item in items]
seen["ttl_days"] = round((items[2].expires_ms / 1000 - time.time()) / 86400)
seen["count"] = list_kv.sync(client=client, prefix="app/", count=True).count

seen["error"] = put_kv.sync("app/a b", client=client, body=file(b"x"), if_none_match="*").type_
for item in items[:2]:
    delete_kv.sync(item.key, client=client)
seen["deleted"] = [get_kv.sync(item.key, client=client).type_ for item in items[:2]]

put_mv.sync("cart", client=client, body=file(b"milk"))
put_mv.sync("cart", client=client, body=file(b"eggs"))
conflict = get_mv.sync_detailed("cart", client=client)
seen["siblings"] = [sibling.text for sibling in conflict.parsed]
put_mv.sync("cart", client=client, body=file(b"both"), kv_context=conflict.headers["Kv-Context"])
seen["resolved"] = [sibling.text for sibling in get_mv.sync("cart", client=client)]
seen["writer"] = get_mv.sync("cart", client=client, clock=True).clock[0].node
seen["event"] = get_mv.sync("cart", client=client, watch=True, wait=30).events[0].event

post_kv.sync("visits", client=client, add=5_000_000_000)
seen["counter"] = post_kv.sync("visits", client=client, add=-1).strip()

put_set.sync("admins", client=client, member="ada")
change = models.SetChange(add=["bob", "eve"], remove=["ada"])
seen["added"] = post_set.sync("admins", client=client, body=change).added
seen["set"] = get_set.sync("admins", client=client).members
seen["membership"] = get_set.sync_detailed("admins", client=client, member="bob").status_code

put_map.sync("site", client=client, body=file(b"dark"), field="theme")
post_map.sync("site", client=client, field="hits", add=2)
patch_map.sync("site", client=client, body=models.Object.from_dict({"beta": True}))
seen["map"] = get_map.sync("site", client=client).fields.to_dict()
seen["field"] = client.get_httpx_client().get("/v1/map/site", params={"field": "theme"}).text
seen["field_by_prefix"] = get_map.sync("site", client=client, prefix="theme").fields["theme"]

lines = b'{"op": "put", "key": "b", "value": "1"}\n{"op": "get", "key": "b"}\n'
results = post_batch.sync_detailed(client=client, body=file(lines)).content
seen["batch"] = [json.loads(line)["status"] for line in results.splitlines()]

seen["node"] = get_status.sync(client=client).node
seen["members"] = len(get_cluster_members.sync(client=client).members)
print(json.dumps(seen))
