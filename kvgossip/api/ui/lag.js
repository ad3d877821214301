"use strict";
// The panel that shows how far this node is behind, and how fast it catches up.

const LAG_TITLES = { bootstrap: "Bootstrapping", restore: "Syncing after a restore", replication: "Catching up with the other nodes" };
const SOON_MS = 2000;

/** Round an estimate to three significant digits. */
const rounded = (count) => Number(count.toPrecision(3));

/** A panel that is hidden unless `show` is given the `lag` of a node that is behind. */
function lagPanel() {
  const [title, summary, figures] = [el("h2"), el("span"), el("dl")];
  const bar = el("progress", { max: 1, "aria-label": "Share of the missing data that has arrived" });
  const root = el("section", { class: "panel lag", hidden: true }, el("div", {}, title, summary), bar, figures);

  function show(lag) {
    root.hidden = !lag;
    if (!lag) return;
    const { missing_entries: missing, missing_bytes: missingBytes, received_bytes: receivedBytes } = lag;
    root.classList.toggle("stalled", lag.stalled_ms > 0);
    setText(title, LAG_TITLES[lag.reason] || LAG_TITLES.replication);
    setText(summary, lagOutlook(lag));
    bar.hidden = missingBytes == null;
    if (!bar.hidden) bar.value = receivedBytes / Math.max(receivedBytes + missingBytes, 1);
    const size = missingBytes ? ` (${formatBytes(missingBytes)})` : "";
    showPairs(figures, [
      ["Missing", missing == null ? "Unknown" : `About ${plural(rounded(missing), "entry", "entries")}${size}`],
      ["Received", `${plural(lag.received_entries, "entry", "entries")} (${formatBytes(receivedBytes)})`],
      ["Rate", `${rateText(lag.entries_per_s)} entries/s (${formatBytes(lag.bytes_per_s)}/s)`],
    ]);
  }
  return { root, show };
}

function lagOutlook(lag) {
  if (lag.stalled_ms) return `No progress for ${formatDuration(lag.stalled_ms)}`;
  if (!lag.bytes_per_s) return "Waiting for data";
  if (lag.remaining_ms == null) return "Time remaining unknown";
  return lag.remaining_ms < SOON_MS ? "Almost done" : `About ${formatDuration(lag.remaining_ms)} left`;
}
