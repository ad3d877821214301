"use strict";
// The accounts screen: the accounts of this node with their permissions. The node never sends a credential or its hash.

const ACCOUNT_MODES = {
  open: "This node requires no account, so every client has full access.",
  file: "These accounts come from this node's accounts file. Change them with “kvgossip account” on every host.",
  suspended: "This node does not accept the replicated accounts yet.",
  cluster: "This cluster replicates its accounts. Change them with “kvgossip account … --cluster” at any node.",
};

/** Turn the node's warnings about accounts into sentences. One that starts with a node's name keeps its case. */
const accountWarnings = ({ warnings }) => warnings.map(({ kind, text }) => `${kind === "blocked" ? `Node ${text}` : text[0].toUpperCase() + text.slice(1)}.`);

function accountsScreen(main) {
  const root = main.appendChild(el("div"));
  let shown = "";
  pollEvery(POLL_MS, async () => {
    const listing = await requestJson("/v1/accounts");
    if (JSON.stringify(listing) === shown) return; // keep the user's selection
    shown = JSON.stringify(listing);
    const titles = ["Account", "Permissions", "Credentials", "Stored in"].map((title) => el("th", { scope: "col" }, title));
    fill(root,
      accountWarnings(listing).map((text) => el("p", { class: "notice", role: "alert" }, text)),
      el("section", { class: "panel card" },
        el("div", { class: "head" }, el("h1", {}, "Accounts")),
        listing.accounts.length > 0 && el("div", { class: "scroll", tabindex: 0, role: "region", "aria-label": "Accounts" },
          el("table", {}, el("thead", {}, el("tr", {}, titles)), el("tbody", {}, listing.accounts.map(accountRow)))),
        el("p", { class: "body soft" }, ACCOUNT_MODES[listing.mode])));
  }, showPollError);
}

function credentialLine({ id, type, created_ms: createdMs, node }) {
  return el("div", {}, `${type} `, el("code", {}, id),
    createdMs !== null && el("div", { class: "soft" }, `${fullTime(createdMs)}, `, nameElement(node)));
}

function accountRow({ name, rights, credentials, is_replicated: isReplicated }) {
  return el("tr", {},
    el("th", { scope: "row" }, nameElement(name)),
    el("td", {}, rights.length ? rights.map((line) => el("div", {}, nameElement(line))) : "None"),
    el("td", {}, credentials.length ? credentials.map(credentialLine) : "None"),
    el("td", {}, isReplicated ? "The cluster" : "This node's file"));
}
