"use strict";
// The changes as they reach this node. No request is held open: six of those would block the browser.

const ROWS_MAX = 500;
const EACH_TIME_MAX = 200;

function changesScreen(main) {
  const kind = el("select", { "aria-label": "Type", onchange: () => follow() }, ["kv", "mv"].map((one) => el("option", {}, one)));
  const prefix = el("input", { "aria-label": "Key prefix", placeholder: "Key prefix" });
  const pause = el("button", { type: "button", onclick: () => {
    isPaused = !isPaused;
    setText(pause, isPaused ? "Resume" : "Pause");
  } }, "Pause");
  const note = el("p", { class: "foot soft", role: "status" });
  const body = el("tbody");
  let isPaused = false;
  /** What is followed: another object after each change of it, so a late answer finds that it is not meant. */
  let followed = null;

  const follow = () => {
    followed = { kind: kind.value, prefix: prefix.value, token: "", leftOut: 0 };
    setText(note, `Watching ${followed.kind} keys${followed.prefix && ` that start with ${plain(followed.prefix)}`}. Changes appear as they reach this node.`);
    fill(body);
  };
  const titles = ["Time", "Event", "Key", "Value"].map((title) => el("th", { scope: "col" }, title));
  main.append(
    el("form", { class: "toolbar", onsubmit: (event) => { event.preventDefault(); follow(); } }, prefix, kind, el("button", { class: "main" }, "Watch")),
    el("section", { class: "panel card" },
      el("div", { class: "head" }, el("h1", { class: "grow" }, "Live changes"), pause),
      el("div", { class: "scroll", tabindex: 0, role: "region", "aria-label": "Changes" }, el("table", { class: "feed" }, el("thead", {}, el("tr", {}, titles)), body)),
      note));
  follow();
  every(1000, async () => {
    while (!isPaused) {
      const now = followed;
      const from = now.token ? `&token=${encodeURIComponent(now.token)}` : "&only-new";
      const found = await askJson(`/v1/${now.kind}?watch&wait=0&prefix=${encodeURIComponent(now.prefix)}${from}`);
      if (now !== followed) continue;
      now.token = found.token;
      const news = found.events.filter((event) => event.key !== undefined);
      now.leftOut += Math.max(0, news.length - EACH_TIME_MAX);
      if (now.leftOut) setText(note, `Skipped ${plural(now.leftOut, "change")} that arrived too fast to display.`);
      body.prepend(...news.slice(-EACH_TIME_MAX).reverse().map((event) => changeRow(now.kind, event)));
      while (body.childElementCount > ROWS_MAX) body.lastChild.remove();
      if (found.present) return;
    }
  }, silent);
}

function changeRow(kind, event) {
  const values = event.values ? event.values.map((one) => one.value ?? "(binary)").join(" | ") : event.value ?? (event.value_base64 ? "(binary)" : "");
  return el("tr", {}, el("td", { class: "soft" }, clockTime(Number(String(event.stamp || "").split(".")[0]) || Date.now())),
    el("td", {}, el("span", { class: event.event === "put" ? "tag ok" : "tag warn" }, event.event)),
    el("td", {}, el("a", { href: keyLink(kind, event.key) }, named(event.key))), el("td", {}, values.slice(0, 80)));
}
