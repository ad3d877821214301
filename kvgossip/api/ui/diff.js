"use strict";
// The difference between two texts, line by line. Both the work and the output are bounded, whatever the texts are.
//
// Source: Myers, "An O(ND) Difference Algorithm and Its Variations" (1986).

/** With more added and removed lines, or more comparisons, the lines are not matched up. */
const DIFF_EDITS_MAX = 1000;
const DIFF_STEPS_MAX = 3_000_000;
/** Longer JSON is compared as it is stored: formatting 1 MiB can take seconds. */
const DIFF_JSON_CHARS_MAX = 128 << 10;
const DIFF_CONTEXT_LINES = 3;
const DIFF_ROWS_MAX = 500;
/** A longer run of added or removed lines is truncated. */
const DIFF_RUN_LINES_MAX = 200;
/** A longer line is cut to its changed part, with some context. */
const DIFF_LINE_CHARS_MAX = 400;
const DIFF_CONTEXT_CHARS = 40;
const DIFF_CHANGED_CHARS_MAX = 4000;

function commonStart(a, b) {
  let count = 0;
  while (count < a.length && count < b.length && a[count] === b[count]) count += 1;
  return count;
}

/** The length of the common end of `a` and `b`, apart from their first `head` items. */
function commonEnd(a, b, head) {
  let count = 0;
  while (head + count < Math.min(a.length, b.length) && a.at(-1 - count) === b.at(-1 - count)) count += 1;
  return count;
}

/** Compute the shortest edit script from `a` to `b` as runs of `{sign, lines}`. Returns null if that exceeds the limits. */
function shortestEdit(a, b) {
  /** `reach[edits][inserts]` is the furthest index in `a` that a path reaches with `edits` edits, `inserts` of them insertions. */
  const reach = [];
  const isInsert = (edits, inserts) => inserts === edits || (inserts > 0 && reach[edits - 1][inserts - 1] > reach[edits - 1][inserts]);
  const startOf = (edits, inserts) => edits && (isInsert(edits, inserts) ? reach[edits - 1][inserts - 1] : reach[edits - 1][inserts] + 1);
  const walkBack = (lastEdits, lastInserts) => {
    const runs = [];
    for (let [edits, inserts] = [lastEdits, lastInserts]; edits >= 0; edits -= 1) {
      const x = startOf(edits, inserts);
      runs.push({ sign: " ", lines: a.slice(x, reach[edits][inserts]) });
      if (edits > 0 && isInsert(edits, inserts)) {
        runs.push({ sign: "+", lines: [b[x + 2 * inserts - edits - 1]] });
        inserts -= 1;
      } else if (edits > 0) runs.push({ sign: "-", lines: [a[x - 1]] });
    }
    return runs.reverse();
  };
  for (let edits = 0, steps = 0; edits <= DIFF_EDITS_MAX; edits += 1) {
    reach.push(new Int32Array(edits + 1));
    for (let inserts = 0; inserts <= edits; inserts += 1) {
      const [start, shift] = [startOf(edits, inserts), 2 * inserts - edits];
      let x = start;
      while (x < a.length && x + shift < b.length && a[x] === b[x + shift]) x += 1;
      reach[edits][inserts] = x;
      if (x === a.length && x + shift === b.length) return walkBack(edits, inserts);
      steps += 1 + x - start;
      if (steps > DIFF_STEPS_MAX) return null;
    }
  }
  return null;
}

/** Runs of unchanged, removed and added lines. Unless `isExact`, all from the first to the last change is one replacement. */
function diffLines(a, b) {
  const head = commonStart(a, b);
  const tail = commonEnd(a, b, head);
  const [removed, added] = [a, b].map((lines) => lines.slice(head, lines.length - tail));
  const replacement = [{ sign: "-", lines: removed }, { sign: "+", lines: added }];
  const middle = removed.length && added.length ? shortestEdit(removed, added) : replacement;
  const runs = [];
  for (const run of [{ sign: " ", lines: a.slice(0, head) }, ...(middle ?? replacement), { sign: " ", lines: a.slice(a.length - tail) }]) {
    if (runs.at(-1)?.sign === run.sign) runs.at(-1).lines = runs.at(-1).lines.concat(run.lines);
    else if (run.lines.length) runs.push(run);
  }
  return { runs, isExact: middle !== null };
}

/** The part of a long line from its first to its last difference from `counterpart`. */
function changedPart(line, counterpart) {
  const head = commonStart(line, counterpart);
  const [from, to] = [Math.max(0, head - DIFF_CONTEXT_CHARS), line.length - commonEnd(line, counterpart, head) + DIFF_CONTEXT_CHARS];
  const part = line.slice(from, to);
  const [omittedCount, half] = [part.length - DIFF_CHANGED_CHARS_MAX, DIFF_CHANGED_CHARS_MAX / 2];
  const shown = omittedCount > 0 ? `${part.slice(0, half)} ⋯ ${plural(omittedCount, "more character")}, which may differ ⋯ ${part.slice(-half)}` : part;
  return `${from ? "…" : ""}${shown}${to < line.length ? "…" : ""}`;
}

function diffRow(sign, line, counterpart = "") {
  const text = line.length <= DIFF_LINE_CHARS_MAX ? line : sign === " " ? `${line.slice(0, DIFF_LINE_CHARS_MAX)}…` : changedPart(line, counterpart);
  return el({ "+": "ins", "-": "del" }[sign] ?? "span", { class: "line" }, `${sign} ${text.split("\t").map(escapeInvisible).join("\t")}`);
}

/** The rows for one of the runs: its changed lines, or the unchanged ones that are next to a change. */
function diffRunRows({ sign, lines }, index, runs) {
  const [head, tail] = sign === " " ? [index > 0, index < runs.length - 1].map((isNear) => (isNear ? DIFF_CONTEXT_LINES : 0)) : [DIFF_RUN_LINES_MAX, 0];
  const other = runs[index + (sign === "-" ? 1 : -1)];
  const rowsOf = (subset) => subset.map((line, at) => diffRow(sign, line, sign !== " " && other?.sign !== " " ? other?.lines[at] : ""));
  const omittedCount = lines.length - head - tail;
  if (omittedCount <= 1) return rowsOf(lines);
  const gap = el("span", { class: "line soft" }, `  ⋯ ${formatNumber(omittedCount)} ${{ "+": "more added", "-": "more removed" }[sign] ?? "unchanged"} lines`);
  return [...rowsOf(lines.slice(0, head)), gap, ...rowsOf(lines.slice(head + omittedCount))];
}

/** The changes from one text to another, either of which may be null for no value. JSON is compared in formatted form. */
function showDiff(before, after) {
  const raw = [before, after];
  const formatted = raw.map((text) => (text?.length > DIFF_JSON_CHARS_MAX ? null : formatJson(text)));
  const isJson = formatted[0] !== formatted[1] && formatted.every((text, at) => text !== null || raw[at] === null);
  const texts = isJson ? formatted : raw;
  const end = texts.every((text) => text?.endsWith("\n") ?? true) ? -1 : undefined;
  const { runs, isExact } = diffLines(...texts.map((text) => text?.slice(0, end).split("\n") ?? []));
  const rows = [];
  let shown = 0;
  for (; shown < runs.length && rows.length < DIFF_ROWS_MAX; shown += 1) rows.push(...diffRunRows(runs[shown], shown, runs));
  const isTruncated = runs.slice(shown).some((run) => run.sign !== " ");
  return [
    !isExact && el("p", { class: "notice" }, "These values differ too much for a line-by-line comparison, so everything from the first to the last change is shown as replaced."),
    el("pre", { class: "diff", tabindex: 0, "aria-label": "Differences" }, rows),
    isTruncated && el("p", { class: "soft" }, "Further changes are not shown. Download both versions to compare them in full."),
  ];
}
