"use strict";
// The history of a `kv` or `mv` key: its versions, diffs between them, and a button that restores one.

const PAGE_VERSIONS = 100;
/** The class, the label and the explanation of each state of a version. */
const VERSION_STATES = {
  current: ["ok", "current", "The key holds this version now."],
  replaced: ["", "replaced", "A later write replaced this version."],
  lost: ["bad", "lost to a concurrent write", "Another node accepted a later write without having seen this one."],
  unknown: ["warn", "unknown", "This node's history is incomplete, so it cannot tell whether this version was replaced or lost."],
};

const historyLink = (kind, name, version = "") => `#/history/${kind}/${encodeURIComponent(name)}${version && `/${version}`}`;
const historyButton = (kind, name) => el("button", { type: "button", onclick: () => navigate(historyLink(kind, name)) }, "History");
const hasExpired = (version) => version.expires_ms <= nodeNow();
/** True if a read of the key returns this version. */
const isLive = (version) => version.state === "current" && !version.deleted && !hasExpired(version);
const readHistory = ({ kind, name }) => requestDataJson(`/v1/history/${kind}/${encodeURIComponent(name)}`, { timeoutMs: 20_000 });
/** An abbreviation that `kvgossip revert --to` accepts. */
const shortVersion = (version) => version.replace(/^(.{4}).+-/, "$1…-").replace(/-\d{2,}(\d{5})$/, "-…$1");

/** Show the history of a key in `pane`. `key.selected` names the selected version, and follows the user's choice. `onChange` is
 *  called after a restore, whose `outcome` is then shown. */
async function showHistory(pane, key, onChange, outcome = null) {
  const isCurrent = beginRender(pane);
  const { kind, name, selected: requested } = key;
  const target = (kind === "mv" ? mvTarget : keyTarget)(name);
  const seen = await target.read(); // first, so that it is not newer than the versions
  const { versions, policy } = await readHistory(key);
  if (!isCurrent() || (!outcome && !mayDiscard(pane))) return;
  const [unusedTtl] = unsavedFields(pane); // a refused restore passes it on to the new form
  const [body, detail] = [el("tbody"), el("section", { class: "version" })];
  const more = el("button", { type: "button", class: "small", onclick: () => addRows(PAGE_VERSIONS) }, "Show older versions");

  function addRows(count) {
    body.append(...versions.slice(body.childElementCount, body.childElementCount + count).map((version) => versionRow(version, () => {
      if (!mayDiscard(detail)) return;
      history.replaceState(null, "", historyLink(kind, name, version.version));
      choose(version);
    })));
    more.hidden = body.childElementCount === versions.length;
  }

  function choose(version) {
    body.querySelector("[aria-current]")?.removeAttribute("aria-current");
    body.children[versions.indexOf(version)].setAttribute("aria-current", "true");
    key.selected = version.version;
    showVersion(detail, key, version, versions, async (readValue, ttl) => {
      const consent = version.version === requested ? outcome?.consent : {};
      const latest = await replaceSeen(target, seen, consent, { readValue, again: "Restoring it again", fields: ttl ? [ttl] : [] });
      if (ttl && latest.isStored) guarded(ttl);
      const done = latest.status === "done" && (version.deleted ? "Deleted the key." : `Restored version ${shortVersion(version.version)}.`);
      onChange();
      if (!isCurrent() || latest.status === "discarded") return;
      key.selected = version.version;
      await showHistory(pane, key, onChange, { ...latest, message: [done, latest.message].filter(Boolean).join(" ") });
    });
  }

  const linked = versions.find((version) => version.version === requested);
  const first = linked ?? versions.find((version) => !isLive(version) && !version.deleted) ?? versions[0];
  const titles = ["Version", "Time", "Account", "Node", "Value", "State"].map((title) => el("th", { scope: "col", class: title === "Value" && "wide" }, title));
  const switchOn = `history --keep 30d ${kind === "mv" ? "--mv " : ""}--prefix${name.startsWith("-") ? "=" : " "}${shellQuote(folderOf(name) || name)}`;
  fill(pane, detailCard({
    type: kind,
    name,
    actions: el("button", { type: "button", onclick: () => navigate(keyLink(kind, name)) }, "Back to the key"),
    body: [
      outcome && el("p", { class: `notice ${outcome.status === "done" ? "ok" : "bad"}`, role: "status" }, outcome.message),
      requested && !linked && el("p", { class: "notice", role: "status" }, "The version in this link is not in the history on this node."),
      !policy && [el("p", { class: "notice" }, "History is off for this key. To switch it on, run:"), nodeCommandBox(switchOn)],
      first ? [
        el("div", { class: "caption" }, el("h2", {}, `History: ${plural(versions.length, "version")}`), more),
        el("div", { class: "versions scroll" }, el("table", {}, el("thead", {}, el("tr", {}, titles)), body)),
        detail,
      ] : el("p", { class: "empty" }, "This key has no recorded versions."),
    ],
    facts: policy ? [
      ["History is on for", policy.prefix ? nameElement(policy.prefix) : "All keys"],
      ["Old versions are kept for", formatDuration(policy.keep_ms)],
      ["Limit per key", plural(policy.versions, "version")],
    ] : [],
  }));
  if (!first) return;
  addRows(Math.max(PAGE_VERSIONS, versions.indexOf(first) + 1));
  choose(first);
  if (unusedTtl && linked && $("ttl")) $("ttl").value = unusedTtl.value;
  const frame = body.closest(".versions");
  frame.scrollTop = body.children[versions.indexOf(first)].offsetTop - frame.clientHeight / 2;
}

function versionRow(version, onChoose) {
  const [tone, label, meaning] = VERSION_STATES[version.state];
  const described = version.deleted ? "deleted" : version.purged ? "purged" : version.value === "" ? "empty"
    : version.value == null && `${version.value_base64 ? "binary, " : ""}${formatBytes(version.size)}`;
  return el("tr", { onclick: onChoose },
    el("td", {}, el("button", { type: "button", class: "link", title: version.version }, shortVersion(version.version))),
    el("td", {}, rfc3339Time(version.time_ms)),
    [version.account, version.node].map((text) => el("td", {}, text ? nameElement(text) : "–")),
    el("td", { class: "value wide" }, described ? el("i", { class: "soft" }, described) : nameElement(version.value.slice(0, 80).replace(/\s+/g, " "))),
    el("td", {}, el("span", { class: `tag ${tone}`, title: meaning }, label)));
}

/** The value of a version that has one. Listings include only small values. */
async function readVersion({ kind, name }, version) {
  if (version.value != null) return storedValue(new TextEncoder().encode(version.value));
  if (version.value_base64 != null) return storedValue(bytesOf(version.value_base64));
  const response = await requestData(`/v1/history/${kind}/${encodeURIComponent(name)}?version=${version.version}`, { headers: { Accept: "*/*" }, timeoutMs: 20_000 });
  return storedValue(new Uint8Array(await response.arrayBuffer()));
}

/** List the versions that `version` can be compared with, as pairs of label and version. Null stands for no value. */
function comparisonsOf(version, versions) {
  const live = versions.filter(isLive);
  const parents = versions.filter((candidate) => version.parents.includes(candidate.version));
  const listed = (label, subset) => subset.map((candidate) => [subset.length > 1 ? `${label} (${shortVersion(candidate.version)})` : label, candidate]);
  return [
    ...(live.length ? listed("Changes if restored", live.filter((candidate) => candidate !== version)) : [["Changes if restored", null]]),
    ...listed("Changes by this write", parents),
  ];
}

/** Show one version in `container`: its description, a diff or its full value, and the Restore button. */
function showVersion(container, key, version, versions, onRestore) {
  const hasValue = !version.deleted && !version.purged;
  const views = [
    ...(version.purged ? [] : comparisonsOf(version, versions)).map(([label, other]) => [label, () => compareVersions(key, other, version)]),
    ...(hasValue ? [["Whole value", async () => showBody(await readVersion(key, version))]] : []),
  ];
  const content = el("div");
  const draw = async () => {
    const isNewest = beginRender(content);
    fill(content, el("p", { class: "soft" }, "Loading…"));
    const shown = await views[menu.selectedIndex][1]().catch((error) => el("p", { class: "notice bad", role: "alert" }, error.message));
    if (isNewest()) fill(content, shown);
  };
  const menu = el("select", { "aria-label": "View of the version", onchange: draw }, views.map(([label]) => el("option", {}, label)));
  const note = el("span", { class: "bad", role: "alert" });
  const download = () => readVersion(key, version).then((value) => saveFile(value, key.name), (error) => setText(note, error.message));
  const isOnlyLiveVersion = version.state === "current" && !hasExpired(version) && versions.every((candidate) => candidate === version || !isLive(candidate));
  fill(container,
    el("div", { class: "caption" }, el("h2", { title: version.version }, `Version ${shortVersion(version.version)}`), note, views.length > 0 && menu,
      hasValue && el("button", { type: "button", class: "small", onclick: download }, "Download")),
    el("p", { class: "soft" }, describeVersion(version, versions)),
    content,
    !version.purged && !isOnlyLiveVersion && restoreForm(key, version, versions, onRestore));
  if (views.length) draw();
}

function describeVersion(version, versions) {
  const winner = versions.find((candidate) => candidate.version === version.lost_to);
  return [
    version.deleted ? "This write deleted the key." : version.purged ? "Its value was purged, so it cannot be shown or restored." : `${formatBytes(version.size)}, ${version.type}.`,
    version.expires_ms && `It ${hasExpired(version) ? "expired" : "expires"} on ${fullTime(version.expires_ms)}.`,
    version.source === "late" && "Its write was not recorded, so its author is unknown.",
    version.source === "snapshot" && "This is the value after increments or TTL changes. Increments and renewals are not recorded one by one.",
    winner && `It lost to version ${shortVersion(winner.version)}${winner.node ? `, written on ${escapeInvisible(winner.node)}` : ""}.`,
    version.state === "unknown" && VERSION_STATES.unknown[2],
  ].filter(Boolean).join(" ");
}

/** The changes from the version `before`, which may be null, to the version `after`. */
async function compareVersions(key, before, after) {
  const paragraph = (text) => el("p", {}, text);
  if (before?.purged) return paragraph("The other version was purged, so there is nothing to compare with.");
  const [from, to] = await Promise.all([before, after].map((version) => (version && !version.deleted ? readVersion(key, version) : null)));
  if (!from && !to) return paragraph("The key has no value in either case.");
  const retyped = from && to && before.type !== after.type && paragraph(`The content type changes from ${before.type} to ${after.type}.`);
  if (from && to && isSameBytes(from.body, to.body)) return [retyped, paragraph("The two values are identical.")];
  if (from?.text !== null && to?.text !== null) return [retyped, showDiff(from?.text ?? null, to?.text ?? null)];
  const describe = (value) => (value ? `${formatBytes(value.body.length)} of ${value.text === null ? "binary data" : "text"}` : "no value");
  return [retyped, paragraph(`Binary values are not compared line by line. The change is from ${describe(from)} to ${describe(to)}.`)];
}

/** Create the button that restores a version after confirmation. `onRestore` receives a function that reads the value, and the
 *  TTL field. It writes the value like a save, because the API's revert takes neither a condition nor `copies`. */
function restoreForm({ kind, name }, version, versions, onRestore) {
  const ttl = version.expires_ms && guarded(el("input", { id: "ttl", placeholder: hasExpired(version) ? "required" : "unchanged" }));
  const restore = () => {
    const newTtl = ttl ? ttl.value.trim() : "";
    if (hasExpired(version) && !newTtl) throw new Error("This version has expired, so it needs a new TTL.");
    const readValue = async () => (version.deleted ? null
      : { ...await readVersion({ kind, name }, version), type: version.type, ttl: newTtl || remainingTtl(version.expires_ms) });
    return onRestore(readValue, ttl);
  };
  const liveCount = versions.filter(isLive).length;
  const question = version.deleted ? `Delete ${escapeInvisible(name)}, as this version did?`
    : liveCount ? `Replace ${liveCount > 1 ? `all ${liveCount} siblings` : "the current value"} with this version?` : "Bring the key back with this version?";
  return [
    ttl && el("div", { class: "row" }, el("label", { for: "ttl" }, "New TTL"), ttl,
      el("span", { class: "soft" }, `${hasExpired(version) ? "An expired version needs one, " : ""}for example 90s, 15m or 7d`)),
    el("div", { class: "row" }, confirmButton("Restore…", question, "Restore", restore, "write", name)),
  ];
}

/** Like `readKeys`, for the keys that have a history but no value. The cursor is the kind, a colon and the node's cursor. */
async function readDeletedKeys(view, from, requested, isCurrent) {
  const listing = { items: [], cursor: from?.cursor ?? "kv:", scanned: from?.scanned ?? 0, nextKey: from?.nextKey ?? view.prefix };
  for (let requests = 0; requests < REQUESTS_MAX && listing.cursor !== null && listing.items.length < requested && isCurrent(); requests += 1) {
    const [kind, cursor] = listing.cursor.split(":");
    const page = await requestDataJson(`/v1/history/${kind}?prefix=${encodeURIComponent(view.prefix)}&limit=${LIST_KEYS_MAX}${cursor && `&cursor=${cursor}`}`, { timeoutMs: 20_000 });
    const keys = [...new Set(page.versions.map((version) => version.key))];
    const live = new Set(page.versions.filter(isLive).map((version) => version.key));
    const matches = (key) => key.slice(view.prefix.length).toLowerCase().includes(view.search.toLowerCase());
    listing.items.push(...keys.filter((key) => !live.has(key) && matches(key)).map((key) => ({ kind, key, isDeleted: true })));
    Object.assign(listing, { cursor: page.cursor ? `${kind}:${page.cursor}` : kind === "kv" ? "mv:" : null, scanned: listing.scanned + keys.length, nextKey: keys.at(-1) ?? listing.nextKey });
  }
  return listing;
}
