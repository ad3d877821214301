// Mark a name that only other scripts use with /* exported NAME */.
"use strict";
// ESLint's recommended rules, for `make test-eslint`.
//
// The scripts of a page share one global scope. A script may therefore use the top-level names that other scripts declare on
// every page that loads it, and any other name is an error.

const fs = require("node:fs");
const path = require("node:path");
const js = require("@eslint/js");
const { Linter } = require("eslint");
const globals = require("globals");

const UI = "kvgossip/api/ui";

// These files predate the linter. Do not add to either list.
const EXEMPT_UI_SCRIPTS = [
  "account", "account_list", "changes", "charts", "cluster", "details", "diff", "editing", "elements", "history", "key_list",
  "keys", "lab_cluster", "lab_graph", "lab_history", "lab_measure", "lab_replay", "lab_report", "lab_tour", "lag", "members",
  "screens", "shared", "siblings", "values", "viewer",
];
const EXEMPT_APPLICATIONS = ["express_site", "node_libraries", "sentinel_clients"];

const directory = path.join(__dirname, "..", UI);
const read = (name) => fs.readFileSync(path.join(directory, name), "utf8");
const pages = fs.readdirSync(directory).filter((name) => name.endsWith(".html"))
  .map((name) => [...read(name).matchAll(/<script src="(.+?)">/g)].map((match) => match[1]));
const declarations = new Map(pages.flat().map((script) => [script, declarationsOf(script)]));

/** The top-level names of a script, each paired with whether it may be assigned. */
function declarationsOf(script) {
  const linter = new Linter();
  const error = linter.verify(read(script), { languageOptions: { sourceType: "script" } }).find(({ fatal }) => fatal);
  if (error) throw new Error(`${UI}/${script}:${error.line}: ${error.message}`);
  return linter.getSourceCode().scopeManager.globalScope.variables.filter(({ defs }) => defs.length)
    .map(({ name, defs }) => [name, defs[0].parent?.kind === "let" ? "writable" : "readonly"]);
}

function sharedGlobals(script) {
  const scopes = pages.filter((page) => page.includes(script))
    .map((page) => new Map(page.filter((other) => other !== script).flatMap((other) => declarations.get(other))));
  return Object.fromEntries([...scopes[0]].filter(([name]) => scopes.every((scope) => scope.has(name))));
}

module.exports = [
  { ignores: [".venv/", "venv/", "build/", "dist/"] },
  { ignores: EXEMPT_UI_SCRIPTS.map((name) => `${UI}/${name}.js`) },
  { ignores: EXEMPT_APPLICATIONS.map((name) => `tests/redis_suites/applications/${name}.cjs`) },
  js.configs.recommended,
  { ignores: [`${UI}/**`], languageOptions: { globals: globals.node } },
  { files: [`${UI}/**/*.js`], languageOptions: { sourceType: "script", globals: globals.browser } },
  ...[...declarations.keys()].map((script) => ({ files: [`${UI}/${script}`], languageOptions: { globals: sharedGlobals(script) } })),
];
