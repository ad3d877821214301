// Uses the client that is generated into ./kvgossip, and prints what it saw: npx tsx use.ts URL TOKEN

import * as api from './kvgossip';
import { client } from './kvgossip/client.gen';

client.setConfig({ baseUrl: process.argv[2], auth: process.argv[3] || undefined });
const seen: Record<string, unknown> = {};
const blob = (text: string) => new Blob([text]);

async function data<T>(request: Promise<{ data?: T; error?: unknown }>): Promise<T> {
  const result = await request;
  if (result.error) throw new Error(JSON.stringify(result.error));
  return result.data as T;
}

const [text, binary] = [{ key: 'app/a b' }, { key: 'app/binary' }];
await data(api.putKv({ path: text, body: blob('grüß') }));
seen.text = await ((await data(api.getKv({ path: text }))) as Blob).text();
await data(api.putKv({ path: binary, body: new Blob([new Uint8Array([0, 255, 128, 10])]) }));
seen.binary = [...new Uint8Array(await ((await data(api.getKv({ path: binary }))) as Blob).arrayBuffer())];

await data(api.putKv({ path: { key: 'app/month' }, body: blob('x'), query: { ttl: 30 * 86400 } }));
const { items } = (await data(api.listKv({ query: { prefix: 'app/', values: true } }))) as api.Page;
seen.keys = items!.map((item) => item.key);
seen.ttl_days = Math.round((items![2].expires_ms! - Date.now()) / 86_400_000);
seen.count = (await data(api.listKv({ query: { prefix: 'app/', count: true } }))).count;

seen.error = (await api.putKv({ path: text, body: blob('x'), headers: { 'If-None-Match': '*' } })).error?.type;
const deleted = [];
for (const path of [text, binary]) {
  await data(api.deleteKv({ path }));
  deleted.push(((await api.getKv({ path })).error as api.Problem).type);
}
seen.deleted = deleted;

const cart = { key: 'cart' };
const texts = (siblings: unknown) => (siblings as api.Siblings).map((sibling) => sibling.text);
await data(api.putMv({ path: cart, body: blob('milk') }));
await data(api.putMv({ path: cart, body: blob('eggs') }));
const conflict = await api.getMv({ path: cart });
seen.siblings = texts(conflict.error);
const headers = { 'Kv-Context': conflict.response.headers.get('Kv-Context')! };
await data(api.putMv({ path: cart, body: blob('both'), headers }));
seen.resolved = texts(await data(api.getMv({ path: cart, headers: { Accept: 'application/json' } })));
seen.writer = ((await data(api.getMv({ path: cart, query: { clock: true } }))) as api.VectorClock).clock[0].node;
seen.event = ((await data(api.getMv({ path: cart, query: { watch: true, wait: 30 } }))) as api.LongPoll).events[0].event;

await data(api.postKv({ path: { key: 'visits' }, query: { add: 5_000_000_000 } }));
seen.counter = String(await data(api.postKv({ path: { key: 'visits' }, query: { add: -1 } }))).trim();

const admins = { name: 'admins' };
await data(api.putSet({ path: admins, query: { member: 'ada' } }));
const change = { add: ['bob', 'eve'], remove: ['ada'] };
seen.added = ((await data(api.postSet({ path: admins, body: change }))) as api.Changed).added;
seen.set = ((await data(api.getSet({ path: admins }))) as api.SetMembers).members;
seen.membership = (await api.getSet({ path: admins, query: { member: 'bob' } })).response.status;

const site = { name: 'site' };
await data(api.putMap({ path: site, query: { field: 'theme' }, body: blob('dark') }));
await data(api.postMap({ path: site, query: { field: 'hits', add: 2 } }));
await data(api.patchMap({ path: site, body: { beta: true } }));
seen.map = (await data(api.getMap({ path: site }))).fields;
seen.field = await data(api.getMap({ path: site, query: { field: 'theme' }, parseAs: 'text' }));
seen.field_by_prefix = (await data(api.getMap({ path: site, query: { prefix: 'theme' } }))).fields!.theme;

const lines: api.Lines = [{ op: 'put', key: 'b', value: '1' }, { op: 'get', key: 'b' }];
const results = await data(api.postBatch({ body: blob(lines.map((line) => JSON.stringify(line)).join('\n')) }));
seen.batch = (await results.text()).trim().split('\n').map((line) => JSON.parse(line).status);

seen.node = (await data(api.getStatus())).node;
seen.members = (await data(api.getClusterMembers())).members.length;
console.log(JSON.stringify(seen));
