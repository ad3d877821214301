"use strict";
// Who looks at the page, and what their account may do.

/** The rights of the reader, each an act and a prefix. Null until the node has said them: then all may be tried. */
let rights = null;
let signingIn = null;

const toBase64 = (text) => btoa(String.fromCharCode(...new TextEncoder().encode(text)));

/** Ask the reader who they are. What they have typed elsewhere stays. `refused`: the account that was sent. */
function signIn(refused, why) {
  if (refused !== sessionStorage.getItem("account")) return Promise.resolve(); // somebody has just signed in
  signingIn ||= new Promise((done) => {
    const name = el("input", { id: "account-name", autocomplete: "username" });
    const word = el("input", { id: "account-word", type: "password", autocomplete: "current-password" });
    const note = el("p", { class: refused ? "bad" : "soft", role: "alert" }, refused ? why : "This node requires an account.");
    const button = el("button", { class: "main" }, "Sign in");
    const submit = async (event) => {
      event.preventDefault();
      const account = name.value ? `Basic ${toBase64(`${name.value}:${word.value}`)}` : `Bearer ${word.value}`;
      button.disabled = true;
      try {
        const answer = await send(`${ROOT}/v1/account`, { headers: { Authorization: account } }, PATIENCE_MS);
        if (!answer.ok) throw new Refusal(answer.status, await answer.json(), answer.headers);
        sessionStorage.setItem("account", account);
        noteAccount(await answer.json());
        dialog.remove();
        signingIn = null;
        done();
      } catch (error) {
        setText(note, error.message);
        note.className = "bad";
        button.disabled = false;
      }
    };
    const dialog = el(
      "dialog", { "aria-labelledby": "account-title", oncancel: (event) => event.preventDefault() },
      el("form", { onsubmit: submit },
        el("h1", { id: "account-title" }, "Sign in to kvgossip"), note,
        el("p", {}, el("label", { for: "account-name" }, "Account name"), name),
        el("p", {}, el("label", { for: "account-word" }, "Password or token"), word),
        el("p", {}, button), el("p", { class: "soft" }, "To use a token, leave the account name empty. Your credentials stay in this tab until you close it.")),
    );
    document.body.append(dialog);
    dialog.showModal();
  });
  return signingIn;
}

function signOut() {
  sessionStorage.removeItem("account");
  location.reload();
}

/** Take over what `/v1/account` says. */
function noteAccount({ name, rights: lines }) {
  rights = lines.map((line) => {
    const [act, ...rest] = line.split(" ");
    const prefix = rest.join(" ");
    return [act, prefix.startsWith('"') ? JSON.parse(prefix) : prefix];
  });
  if (name !== null) fill($("who"), named(name), " ", el("button", { type: "button", onclick: signOut }, "Sign out"));
}

/** True unless the account of the reader lacks a right to `key`. */
function may(act, key = "") {
  if (rights === null) return true;
  const enough = { read: ["read", "write"], write: ["write"], observe: ["observe", "operate"], operate: ["operate"] }[act];
  return rights.some(([has, prefix]) => enough.includes(has) && key.startsWith(prefix));
}

/** Why the reader may not do `act`; empty if they may. */
const whyDenied = (act, key = "") => (may(act, key) ? "" : `requires the permission “${act}${key && ` ${plain(key)}`}”`);

/** The button; without the permission it is disabled, and its tooltip says why. */
function guarded(act, key, button) {
  if (!may(act, key)) Object.assign(button, { disabled: true, title: `This ${whyDenied(act, key)}.` });
  return button;
}
