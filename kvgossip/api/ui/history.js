"use strict";
// The history of a `kv` or `mv` key: its versions, what one of them differs in, and a button that restores it.

const PAGE_VERSIONS = 100;
/** A revert first synchronizes with the other nodes, which takes up to 8 seconds if one of them is slow. */
const REVERT_MS = 30_000;
/** The class, the label and the explanation of each state of a version. */
const VERSION_STATES = {
  current: ["ok", "current", "The key holds this version now."],
  replaced: ["", "replaced", "A later write replaced this version."],
  lost: ["bad", "lost to a concurrent write", "Another node accepted a later write without having seen this one."],
  unknown: ["warn", "unknown", "This version was replaced or lost. A record that would tell which is missing on this node."],
};

const historyLink = (kind, name, version = "") => `#/history/${kind}/${encodeURIComponent(name)}${version && `/${version}`}`;
const historyButton = (kind, name) => el("button", { type: "button", onclick: () => { location.hash = historyLink(kind, name); } }, "History");
const hasExpired = (version) => version.expires_ms <= Date.now();
/** True if a read of the key returns this version. */
const isLive = (version) => version.state === "current" && !version.deleted && !hasExpired(version);
const shortVersion = (version) => version.replace(/^(.{4}).+-/, "$1…-");

/** Show the history of a key in `pane`, with the version `wanted` selected. `onChange` is called after a restore. */
async function showHistory(pane, kind, name, wanted, onChange, outcome = null) {
  const isWanted = claim(pane);
  const key = { kind, name };
  const { versions, policy } = await askJson(`/v1/history/${kind}/${encodeURIComponent(name)}`, { patienceMs: 20_000 });
  if (!isWanted()) return;
  const [body, detail] = [el("tbody"), el("section", { class: "version" })];
  const more = el("button", { type: "button", class: "small", onclick: () => addRows(PAGE_VERSIONS) }, "Show older versions");

  function addRows(count) {
    body.append(...versions.slice(body.childElementCount, body.childElementCount + count).map((version) => versionRow(version, () => {
      history.replaceState(null, "", historyLink(kind, name, version.version));
      choose(version);
    })));
    more.hidden = body.childElementCount === versions.length;
  }

  function choose(version) {
    body.querySelector("[aria-current]")?.removeAttribute("aria-current");
    body.children[versions.indexOf(version)].setAttribute("aria-current", "true");
    showVersion(detail, key, version, versions, async (text) => {
      onChange();
      if (!isWanted()) return;
      await showHistory(pane, kind, name, version.version, onChange, el("p", { class: "notice ok", role: "status" }, text));
    });
  }

  const linked = versions.find((version) => version.version === wanted);
  const first = linked ?? versions.find((version) => !isLive(version) && !version.deleted) ?? versions[0];
  const titles = ["Version", "Time", "Account", "Node", "Value", "State"].map((title) => el("th", { scope: "col", class: title === "Value" && "wide" }, title));
  const switchOn = `kvgossip history --keep 30d ${kind === "mv" ? "--mv " : ""}--prefix${name.startsWith("-") ? "=" : " "}${quoted(folderOf(name) || name)}`;
  fill(pane, detailCard({
    type: kind,
    name,
    actions: el("button", { type: "button", onclick: () => { location.hash = keyLink(kind, name); } }, "Back to the key"),
    body: [
      outcome,
      wanted && !linked && el("p", { class: "notice", role: "status" }, "The version in this link is not in the history on this node."),
      !policy && el("p", { class: "notice" }, "History is off for this key. To switch it on, run ", el("code", {}, switchOn)),
      first ? [
        el("div", { class: "caption" }, el("h2", {}, `History: ${plural(versions.length, "version")}`), more),
        el("div", { class: "versions scroll" }, el("table", {}, el("thead", {}, el("tr", {}, titles)), body)),
        detail,
      ] : el("p", { class: "empty" }, "This key has no recorded versions."),
    ],
    facts: policy ? [
      ["History is on for", policy.prefix ? named(policy.prefix) : "All keys"],
      ["Old versions are kept for", duration(policy.keep_ms)],
      ["Limit per key", plural(policy.versions, "version")],
    ] : [],
  }));
  if (!first) return;
  addRows(Math.max(PAGE_VERSIONS, versions.indexOf(first) + 1));
  choose(first);
  const frame = body.closest(".versions");
  frame.scrollTop = body.children[versions.indexOf(first)].offsetTop - frame.clientHeight / 2;
}

function versionRow(version, onChoose) {
  const [tone, label, meaning] = VERSION_STATES[version.state];
  const described = version.deleted ? "deleted" : version.purged ? "purged" : version.value === "" ? "empty"
    : version.value == null && `${version.value_base64 ? "binary, " : ""}${bytes(version.size)}`;
  return el("tr", { onclick: onChoose },
    el("td", {}, el("button", { type: "button", class: "link", title: version.version }, shortVersion(version.version))),
    el("td", {}, rfc3339Time(version.time_ms)),
    [version.account, version.node].map((text) => el("td", {}, text ? named(text) : "–")),
    el("td", { class: "value wide" }, described ? el("i", { class: "soft" }, described) : named(version.value.slice(0, 80).replace(/\s+/g, " "))),
    el("td", {}, el("span", { class: `tag ${tone}`, title: meaning }, label)));
}

/** The value of a version that has one. Listings include only small values. */
async function readVersion({ kind, name }, version) {
  if (version.value != null) return valueOf(new TextEncoder().encode(version.value));
  if (version.value_base64 != null) return valueOf(bytesOf(version.value_base64));
  const answer = await ask(`/v1/history/${kind}/${encodeURIComponent(name)}?version=${version.version}`, { headers: { Accept: "*/*" }, patienceMs: 20_000 });
  return valueOf(new Uint8Array(await answer.arrayBuffer()));
}

/** What a version can be compared with, as pairs of a label and the other version. Null stands for no value. */
function comparisonsOf(version, versions) {
  const live = versions.filter(isLive);
  const parents = versions.filter((one) => version.parents.includes(one.version));
  const listed = (label, some) => some.map((one) => [some.length > 1 ? `${label} (${shortVersion(one.version)})` : label, one]);
  return [
    ...(live.length ? listed("Changes if restored", live.filter((one) => one !== version)) : [["Changes if restored", null]]),
    ...listed("Changes by this write", parents),
  ];
}

/** Show one version in `place`: what it is, a diff or its whole value, and the button that restores it. */
function showVersion(place, key, version, versions, onRestored) {
  const hasValue = !version.deleted && !version.purged;
  const views = [
    ...(version.purged ? [] : comparisonsOf(version, versions)).map(([label, other]) => [label, () => compareVersions(key, other, version)]),
    ...(hasValue ? [["Whole value", async () => showBody(await readVersion(key, version))]] : []),
  ];
  const content = el("div");
  const draw = async () => {
    const isNewest = claim(content);
    fill(content, el("p", { class: "soft" }, "Loading…"));
    const shown = await views[menu.selectedIndex][1]().catch((error) => el("p", { class: "notice bad", role: "alert" }, error.message));
    if (isNewest()) fill(content, shown);
  };
  const menu = el("select", { "aria-label": "View of the version", onchange: draw }, views.map(([label]) => el("option", {}, label)));
  const note = el("span", { class: "bad", role: "alert" });
  const download = () => readVersion(key, version).then((value) => saveFile(value, key.name), (error) => setText(note, error.message));
  const isHeld = version.state === "current" && !hasExpired(version) && versions.every((one) => one === version || !isLive(one));
  fill(place,
    el("div", { class: "caption" }, el("h2", { title: version.version }, `Version ${shortVersion(version.version)}`), note, views.length > 0 && menu,
      hasValue && el("button", { type: "button", class: "small", onclick: download }, "Download")),
    el("p", { class: "soft" }, describeVersion(version, versions)),
    content,
    !version.purged && !isHeld && restoreForm(key, version, versions, onRestored));
  if (views.length) draw();
}

function describeVersion(version, versions) {
  const winner = versions.find((one) => one.version === version.lost_to);
  return [
    version.deleted ? "This write deleted the key." : version.purged ? "Its value was purged, so it cannot be shown or restored." : `${bytes(version.size)}, ${version.type}.`,
    version.expires_ms && `It ${hasExpired(version) ? "expired" : "expires"} on ${fullTime(version.expires_ms)}.`,
    version.source === "late" && "Its write was not recorded, so its author is unknown.",
    version.source === "snapshot" && "This is the value after increments or TTL changes, which are not recorded one by one.",
    winner && `It lost to version ${shortVersion(winner.version)}${winner.node ? `, written on ${plain(winner.node)}` : ""}.`,
    version.state === "unknown" && VERSION_STATES.unknown[2],
  ].filter(Boolean).join(" ");
}

/** The changes from the version `before`, which may be null, to the version `after`. */
async function compareVersions(key, before, after) {
  const say = (text) => el("p", {}, text);
  if (before?.purged) return say("The other version was purged, so there is nothing to compare with.");
  const [from, to] = await Promise.all([before, after].map((version) => (version && !version.deleted ? readVersion(key, version) : null)));
  if (!from && !to) return say("The key has no value in either case.");
  const retyped = from && to && before.type !== after.type && say(`The content type changes from ${before.type} to ${after.type}.`);
  if (from?.body.length === to?.body.length && from.body.every((byte, at) => byte === to.body[at])) return [retyped, say("The two values are identical.")];
  if (from?.text !== null && to?.text !== null) return [retyped, showDiff(from?.text ?? null, to?.text ?? null)];
  const describe = (value) => (value ? `${bytes(value.body.length)} of ${value.text === null ? "binary data" : "text"}` : "no value");
  return [retyped, say(`Binary values are not compared line by line. The change is from ${describe(from)} to ${describe(to)}.`)];
}

/** The button that restores a version after a confirmation. `onRestored` gets what happened, in words. */
function restoreForm({ kind, name }, version, versions, onRestored) {
  const ttl = version.expires_ms && el("input", { id: "ttl", placeholder: hasExpired(version) ? "required" : "unchanged" });
  const restore = async () => {
    const newTtl = ttl ? ttl.value.trim() : "";
    const result = await askJson(`/v1/revert/${kind}/${encodeURIComponent(name)}?to=${version.version}${newTtl && `&ttl=${encodeURIComponent(newTtl)}`}`, { method: "POST", patienceMs: REVERT_MS });
    const [{ action, unrecorded }] = result.keys;
    const done = { restore: `Restored version ${shortVersion(version.version)}.`, delete: "Deleted the key.", unchanged: "The key already matches this version, so nothing was written." }[action];
    if (!done) throw new Error("The key changed in the meantime, so nothing was written.");
    await onRestored([
      done,
      unrecorded && "This write could not be recorded in the history.",
      result.unsynchronized.length > 0 && `This node may lack the latest writes of ${result.unsynchronized.map(plain).join(", ")}.`,
    ].filter(Boolean).join(" "));
  };
  const liveCount = versions.filter(isLive).length;
  const question = version.deleted ? `Delete ${plain(name)}, as this version did?`
    : liveCount ? `Replace ${liveCount > 1 ? `all ${liveCount} siblings` : "the current value"} with this version?` : "Bring the key back with this version?";
  return [
    ttl && el("div", { class: "row" }, el("label", { for: "ttl" }, "New TTL"), ttl,
      el("span", { class: "soft" }, `${hasExpired(version) ? "An expired version needs one, " : ""}for example 90s, 15m or 7d`)),
    el("div", { class: "row" }, asking("Restore…", question, "Restore", restore, "write", name)),
  ];
}

/** Like `readKeys`, for the keys that have a history but no value. The cursor is the kind, a colon and the node's cursor. */
async function readDeletedKeys(view, from, wanted, isWanted) {
  const found = { items: [], cursor: from?.cursor ?? "kv:", scanned: from?.scanned ?? 0, nextKey: from?.nextKey ?? view.prefix };
  for (let requests = 0; requests < REQUESTS_MAX && found.cursor !== null && found.items.length < wanted && isWanted(); requests += 1) {
    const [kind, cursor] = found.cursor.split(":");
    const page = await askJson(`/v1/history/${kind}?prefix=${encodeURIComponent(view.prefix)}&limit=${LIST_KEYS_MAX}${cursor && `&cursor=${cursor}`}`, { patienceMs: 20_000 });
    const keys = [...new Set(page.versions.map((version) => version.key))];
    const live = new Set(page.versions.filter(isLive).map((version) => version.key));
    const matches = (key) => key.slice(view.prefix.length).toLowerCase().includes(view.search.toLowerCase());
    found.items.push(...keys.filter((key) => !live.has(key) && matches(key)).map((key) => ({ kind, key, isDeleted: true })));
    Object.assign(found, { cursor: page.cursor ? `${kind}:${page.cursor}` : kind === "kv" ? "mv:" : null, scanned: found.scanned + keys.length, nextKey: keys.at(-1) ?? found.nextKey });
  }
  return found;
}
