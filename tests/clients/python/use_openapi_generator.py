"""Uses the client of ``openapi-generator-cli -g python``, and prints what it saw. Arguments: URL TOKEN."""

import json
import sys
import time
from collections.abc import Callable

import openapi_client as api


def refusal(request: Callable[..., object], *arguments: object, **options: object) -> api.ApiException:
    try:
        request(*arguments, **options)
    except api.ApiException as error:
        return error
    raise AssertionError("the request succeeded")


client = api.ApiClient(api.Configuration(host=sys.argv[1], access_token=sys.argv[2] or None))
keys, operators = api.KeysApi(client), api.OperatorsApi(client)
seen: dict[str, object] = {}

keys.put_kv("app/a b", "grüß".encode())
seen["text"] = keys.get_kv("app/a b").decode()
keys.put_kv("app/binary", b"\x00\xff\x80\n")
seen["binary"] = list(keys.get_kv("app/binary"))

keys.put_kv("app/month", b"x", ttl=30 * 86400)
items = keys.list_kv(prefix="app/", values=True).actual_instance.items
seen["keys"] = [item.key for item in items]
seen["ttl_days"] = round((items[2].expires_ms / 1000 - time.time()) / 86400)
seen["count"] = keys.list_kv(prefix="app/", count=True).actual_instance.count

seen["error"] = refusal(keys.put_kv, "app/a b", b"x", if_none_match="*").data.type
for item in items[:2]:
    keys.delete_kv(item.key)
seen["deleted"] = [refusal(keys.get_kv, item.key).data.type for item in items[:2]]

keys.put_mv("cart", b"milk")
keys.put_mv("cart", b"eggs")
conflict = refusal(keys.get_mv, "cart")
seen["siblings"] = [sibling.text for sibling in conflict.data]
keys.put_mv("cart", b"both", kv_context=conflict.headers["Kv-Context"])
seen["resolved"] = [sibling.text for sibling in keys.get_mv("cart").actual_instance]
seen["writer"] = keys.get_mv("cart", clock=True).actual_instance.clock[0].node
seen["event"] = keys.get_mv("cart", watch=True, wait=30).actual_instance.events[0].event

keys.post_kv("visits", add=5_000_000_000)
seen["counter"] = keys.post_kv("visits", add=-1).strip()

keys.put_set("admins", member="ada")
seen["added"] = keys.post_set("admins", set_change=api.SetChange(add=["bob", "eve"], remove=["ada"])).added
seen["set"] = keys.get_set("admins").members
seen["membership"] = keys.get_set_with_http_info("admins", member="bob").status_code

keys.put_map("site", b"dark", var_field="theme")
keys.post_map("site", var_field="hits", add=2)
keys.patch_map("site", {"beta": True})
seen["map"] = keys.get_map("site").fields
seen["field"] = keys.get_map_without_preload_content("site", var_field="theme").read().decode()
seen["field_by_prefix"] = keys.get_map("site", prefix="theme").fields["theme"]

results = keys.post_batch(b'{"op": "put", "key": "b", "value": "1"}\n{"op": "get", "key": "b"}\n')
seen["batch"] = [json.loads(line)["status"] for line in results.splitlines()]

seen["node"] = operators.get_status().node
seen["members"] = len(operators.get_cluster_members().members)
print(json.dumps(seen))
