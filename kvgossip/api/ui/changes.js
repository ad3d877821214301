"use strict";
// The live feed of changes on this node. It polls, because six open streams would exhaust the browser's connections to the
// host.

const ROWS_MAX = 500;
const ROWS_PER_POLL_MAX = 200;

function changesScreen(main) {
  const kind = el("select", { "aria-label": "Type", onchange: () => follow() }, ["kv", "mv"].map((item) => el("option", {}, item)));
  const prefix = el("input", { "aria-label": "Key prefix", placeholder: "Key prefix" });
  const pause = el("button", { type: "button", onclick: () => {
    isPaused = !isPaused;
    setText(pause, isPaused ? "Resume" : "Pause");
  } }, "Pause");
  const note = el("p", { class: "foot soft", role: "status" });
  const refusal = el("span", { class: "bad", role: "alert" });
  const body = el("tbody");
  let isPaused = false;
  /** The current watch, or null after a refusal. Each change of the filter creates a new object, so that stale responses can be recognized. */
  let activeWatch = null;

  const follow = () => {
    activeWatch = { kind: kind.value, prefix: prefix.value, token: "", omittedCount: 0 };
    setText(refusal, "");
    setText(note, `Watching ${activeWatch.kind} keys${activeWatch.prefix && ` that start with ${escapeInvisible(activeWatch.prefix)}`}. Changes appear as they reach this node.`);
    fill(body);
  };
  const titles = ["Time", "Event", "Key", "Value"].map((title) => el("th", { scope: "col" }, title));
  main.append(
    el("form", { class: "toolbar", onsubmit: (event) => { event.preventDefault(); follow(); } }, prefix, kind, el("button", { class: "main" }, "Watch"), refusal),
    el("section", { class: "panel card" },
      el("div", { class: "head" }, el("h1", { class: "grow" }, "Live changes"), pause),
      el("div", { class: "scroll", tabindex: 0, role: "region", "aria-label": "Changes" }, el("table", { class: "feed" }, el("thead", {}, el("tr", {}, titles)), body)),
      note));
  follow();
  pollEvery(1000, async () => {
    while (!isPaused && activeWatch) {
      const watch = activeWatch;
      const from = watch.token ? `&token=${encodeURIComponent(watch.token)}` : "&only-new";
      const page = await requestJson(`/v1/${watch.kind}?watch&wait=0&prefix=${encodeURIComponent(watch.prefix)}${from}`).catch((error) => {
        if (!error.lacksPermission && error.status !== 400) throw error;
        if (watch !== activeWatch) return;
        activeWatch = null;
        setText(refusal, error.message);
        setText(note, "No keys are being watched.");
      });
      if (watch !== activeWatch) continue;
      watch.token = page.token;
      const changes = page.events.filter((event) => event.key !== undefined);
      watch.omittedCount += Math.max(0, changes.length - ROWS_PER_POLL_MAX);
      if (watch.omittedCount) setText(note, `Skipped ${plural(watch.omittedCount, "change")} that arrived too fast to display.`);
      body.prepend(...changes.slice(-ROWS_PER_POLL_MAX).reverse().map((event) => changeRow(watch.kind, event)));
      while (body.childElementCount > ROWS_MAX) body.lastChild.remove();
      if (page.present || !page.events.length) return;  // an empty page means that the node is catching up
    }
  }, showPollError);
}

function changeRow(kind, event) {
  const values = event.values ? event.values.map((item) => item.value ?? "(binary)").join(" | ") : event.value ?? (event.value_base64 ? "(binary)" : "");
  // The stamp of an expiry is that of the write, a whole TTL earlier.
  const writtenMs = event.event === "expire" ? 0 : Number(String(event.stamp || "").split(".")[0]);
  return el("tr", {}, el("td", { class: "soft" }, clockTime(event.expired_ms || writtenMs || Date.now())),
    el("td", {}, el("span", { class: event.event === "put" ? "tag ok" : "tag warn" }, event.event)),
    el("td", {}, el("a", { href: keyLink(kind, event.key) }, nameElement(event.key))), el("td", {}, values.slice(0, 80)));
}
