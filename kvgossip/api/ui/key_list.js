"use strict";
// The list of keys: one folder, or the results of a search, read page by page from `/v1/keys`.
// A *view* says what is listed: `filter` (a key of `FILTERS`), `prefix` and `search`.

/** Each of these characters ends a folder name. The colon is the convention of Redis clients. */
const SEPARATORS = "/:";
const PAGE_KEYS = 200;
const LIST_KEYS_MAX = 1000;
/** Each request scans a bounded number of keys. After this many requests, the user decides whether to continue. */
const REQUESTS_MAX = 5;
/** The label and the query of each filter. `stores` are the endpoints that hold exactly its keys. */
const FILTERS = {
  all: { label: "All types", query: "", stores: ["kv", "mv", "set", "map"] },
  kv: { label: "kv (with counters)", query: "&kind=kv", stores: ["kv"] },
  counter: { label: "counter", query: "&kind=counter", stores: [] },
  mv: { label: "mv", query: "&kind=mv", stores: ["mv"] },
  conflicts: { label: "mv with siblings", query: "&conflicts", stores: [] },
  set: { label: "set", query: "&kind=set", stores: ["set"] },
  map: { label: "map", query: "&kind=map", stores: ["map"] },
  deleted: { label: "deleted, with history", query: "", stores: [] },
};

const viewLink = ({ filter, prefix, search }) => `#/keys/${filter}/${encodeURIComponent(prefix)}${search && `/${encodeURIComponent(search)}`}`;
const keyLink = (kind, name) => `#/key/${kind === "counter" ? "kv" : kind}/${encodeURIComponent(name)}`;
/** The folders on the path to a name, each with its separator. */
const foldersOf = (name) => name.match(new RegExp(`[^${SEPARATORS}]*[${SEPARATORS}]`, "gy")) ?? [];
const folderOf = (name) => foldersOf(name).join("");
const isFlat = (view) => view.search !== "" || view.filter === "conflicts" || view.filter === "deleted";

/** Create the panel that lists the keys of `view`. `reload` fetches them again, and `choose` highlights the row with a given
 *  link. `onDeleted` is called after "Delete all". */
function keyList(view, onDeleted) {
  const body = el("tbody", { onkeydown: moveInList, onfocusin: ({ target }) => makeTabStop(body, target) });
  const titles = ["Key", "Type", "Size", "TTL"].map((title, index) => el("th", { scope: "col", class: index > 1 && "num" }, title));
  const emptyNotice = el("p", { class: "empty", hidden: true });
  const list = el("div", { class: "list" }, el("table", {}, el("thead", {}, el("tr", {}, titles)), body), emptyNotice);
  const state = el("span", { class: "soft grow", role: "status" }, view.search ? "Searching…" : "Loading…");
  const more = el("button", { type: "button", hidden: true, onclick: () => load(progress) }, view.search ? "Continue search" : "Load more");
  const outcome = el("output", { class: "foot soft", hidden: true });
  const report = (text) => { setText(outcome, text); outcome.hidden = false; };
  let progress = null;
  let selectedLink = null;

  function choose(link) {
    selectedLink = link;
    for (const item of body.querySelectorAll("a")) {
      if (item.getAttribute("href") === link) item.setAttribute("aria-current", "true");
      else item.removeAttribute("aria-current");
    }
    makeTabStop(body, body.querySelector("a:focus") || body.querySelector("[aria-current]") || body.querySelector("a"));
  }

  /** Append the keys after `from`. If `from` is null, reload as many rows as are currently shown. */
  function load(from) {
    const isNewest = beginRender(body);
    const limit = from ? PAGE_KEYS : Math.min(Math.max(PAGE_KEYS, body.childElementCount), LIST_KEYS_MAX);
    const isCurrent = () => isNewest() && root.isConnected;
    more.disabled = true;
    retryUntilResponse(async () => {
      const found = await (view.filter === "deleted" ? readDeletedKeys : readKeys)(view, from, limit, isCurrent);
      if (!isCurrent()) return;
      const top = list.scrollTop;
      if (!from) fill(body);
      body.append(...found.items.map((item) => keyRow(item, view)));
      list.scrollTop = top;
      progress = found;
      const mayBeDeleted = !body.childElementCount && view.filter !== "deleted";
      fill(state, progressText(view, found, body), mayBeDeleted && [" · ", el("a", { href: viewLink({ ...view, filter: "deleted" }) }, "Look for deleted keys")]);
      emptyNotice.hidden = body.childElementCount > 0;
      setText(emptyNotice, found.cursor ? "Nothing found so far." : view.search || view.prefix || view.filter !== "all" ? "No matching keys." : "There are no keys yet.");
      more.hidden = !found.cursor;
      more.disabled = false;
      choose(selectedLink);
    }, (error) => {
      if (error.status === 403) fill(body);
      fill(state, el("span", { class: "bad" }, error.message));
    });
  }

  const root = el("section", { class: "panel card keys", "aria-label": "Keys" },
    breadcrumbs(view), list, el("div", { class: "foot" }, state, more, !view.search && folderActions(view, report, () => { load(null); onDeleted(); })), outcome);
  return { root, choose, reload: () => load(null), has: (link) => [...body.querySelectorAll("a")].some((item) => item.getAttribute("href") === link) };
}

/** Fetch up to `limit` keys. `from` is the result of the previous call, or null to start at the beginning. */
async function readKeys(view, from, limit, isCurrent) {
  const query = `prefix=${encodeURIComponent(view.prefix)}&search=${encodeURIComponent(view.search)}${FILTERS[view.filter].query}${isFlat(view) ? "" : `&separators=${SEPARATORS}`}`;
  const found = { items: [], cursor: from?.cursor ?? "", scanned: from?.scanned ?? 0, nextKey: null };
  for (let requests = 0; requests < REQUESTS_MAX && found.cursor !== null && found.items.length < limit && isCurrent(); requests += 1) {
    const page = await requestDataJson(`/v1/keys?${query}&limit=${limit - found.items.length}&cursor=${found.cursor}`, { timeoutMs: 20_000 });
    found.items.push(...page.items);
    Object.assign(found, { cursor: page.cursor, scanned: found.scanned + page.scanned, nextKey: page.next_key });
  }
  return found;
}

/** How many rows there are and, for a search, how much of the key space it has covered. */
function progressText(view, { cursor, scanned, nextKey }, body) {
  const folders = body.querySelectorAll(".folder").length;
  const keys = body.childElementCount - folders;
  if (!isFlat(view)) return [folders > 0 && `${plural(folders, "folder")}, `, plural(keys, "key"), cursor && " so far"];
  const matches = plural(keys, "match", "matches");
  const elsewhere = view.prefix && view.search && [" ", el("a", { href: viewLink({ ...view, prefix: "" }) }, "Search all folders")];
  if (!cursor) return [`${matches}. Search complete.`, elsewhere];
  const jump = view.search && [" ", el("a", { href: viewLink({ ...view, prefix: view.prefix + view.search, search: "" }) }, "Use as a prefix")];
  return [`${matches} so far. Scanned ${plural(scanned, "key")}, up to `, nameElement(nextKey.slice(0, 60)), ".", jump, elsewhere];
}

function keyRow(item, view) {
  const isFolder = item.kind === "folder";
  const href = isFolder ? viewLink({ ...view, prefix: item.key }) : (item.isDeleted ? historyLink : keyLink)(item.kind, item.key);
  const name = item.key.slice(folderOf(view.prefix).length) || item.key;
  const link = el("a", { href, title: escapeInvisible(item.key), tabindex: -1, class: isFolder && "folder", onclick: () => { if (href === location.hash) route(); } },
    el("bdi", {}, withMatch(name, view.search)));
  const size = isFolder ? "" : item.kind in ELEMENTS ? countText(item) : item.siblings > 1 ? `${item.siblings} siblings` : formatBytes(item.size);
  return el("tr", { onclick: ({ target }) => { if (!link.contains(target)) link.click(); } },
    el("td", {}, link), el("td", {}, isFolder ? el("span", { class: "tag" }, "folder") : typeTag(item.kind)),
    el("td", { class: item.siblings > 1 ? "num warn" : "num" }, size),
    el("td", { class: "num" }, item.expires_ms ? formatDuration(Math.max(0, item.expires_ms - nodeNow())) : !isFolder && "–"));
}

/** A name with the first occurrence of `search` marked. */
function withMatch(name, search) {
  const found = search && new RegExp(search.replace(/[\\^$.*+?()[\]{}|]/g, "\\$&"), "iu").exec(name);
  if (!found) return escapeInvisible(name);
  return [escapeInvisible(name.slice(0, found.index)), el("mark", {}, escapeInvisible(found[0])), escapeInvisible(name.slice(found.index + found[0].length))];
}

/** The path to the folder that is shown. */
function breadcrumbs(view) {
  const parts = foldersOf(view.prefix);
  const rest = view.prefix.slice(parts.join("").length);
  const separator = (depth) => el("span", {}, parts[depth - 1]?.at(-1) ?? "/");
  const crumb = (text, depth) => {
    const prefix = parts.slice(0, depth).join("");
    return el("a", { href: viewLink({ ...view, prefix, search: "" }), "aria-current": prefix === view.prefix && "location" }, text);
  };
  return el("nav", { class: "head crumbs", "aria-label": "Folder" },
    crumb("All keys", 0), parts.map((part, index) => [separator(index), crumb(nameElement(part.slice(0, -1) || "(empty)"), index + 1)]),
    rest && [separator(parts.length), el("span", { "aria-current": "location" }, nameElement(rest), "…")]);
}

/** The list is one stop of the Tab key, and the arrow keys move within it. */
function makeTabStop(body, link) {
  body.querySelector("a[tabindex='0']")?.setAttribute("tabindex", -1);
  link?.setAttribute("tabindex", 0);
}

function moveInList(event) {
  const links = [...event.currentTarget.querySelectorAll("a")];
  const at = links.indexOf(document.activeElement);
  const to = { ArrowDown: at + 1, ArrowUp: at - 1, Home: 0, End: links.length - 1 }[event.key];
  if (at < 0 || to === undefined || !links[to]) return;
  event.preventDefault();
  links[to].focus();
}

/** Count or delete everything under the prefix. Sets and maps are deleted only one at a time. */
function folderActions({ filter, prefix }, report, onChange) {
  const { stores } = FILTERS[filter];
  const deletable = stores.filter((kind) => !(kind in ELEMENTS));
  let consent = {}; // valid as long as its warning is shown
  const count = async () => {
    consent = {};
    report("Counting…");
    const counts = await Promise.all(stores.map((kind) => countKeys(kind, prefix)));
    report(`${plural(counts.reduce((sum, item) => sum + item), "key")} in total, including subfolders.`);
  };
  const exclusionNote = deletable.length < stores.length ? " Sets and maps are not deleted." : "";
  const listings = deletable.map((kind) => [withParameter(`/v1/${kind}`, "prefix", prefix), ({ items }) => items.map(({ key, etag }) => [{ kind, key }, etag])]);
  const deletion = bulkDelete({ changed: "A key has changed since it was counted", noun: "key", listings });
  const removeAll = async () => {
    const outcome = await deletion.remove(consent).finally(onChange);
    consent = outcome.consent;
    report(outcome.message);
  };
  const question = async () => `Type ${escapeInvisible(prefix)} to delete ${plural(await deletion.count(), "key")}: every ${deletable.join(" and ")} key with this prefix${deletable.includes("kv") ? ", including counters" : ""}.${exclusionNote}`;
  return [
    stores.length > 0 && el("button", { type: "button", onclick: () => count().catch((error) => report(error.message)) }, "Count"),
    deletable.length > 0 && prefix && confirmButton("Delete all…", question, "Delete all", removeAll, "write", prefix, prefix),
  ];
}

async function countKeys(kind, prefix) {
  const read = (query) => requestJson(`/v1/${kind}?prefix=${encodeURIComponent(prefix)}&${query}`, { timeoutMs: 60_000 });
  if (!(kind in ELEMENTS)) return (await read("count")).count;
  let count = 0;
  for (let cursor = ""; cursor !== null;) {
    const page = await read(`limit=${LIST_KEYS_MAX}&cursor=${cursor}`);
    [count, cursor] = [count + page.keys.length, page.cursor];
  }
  return count;
}
