"""The result of a partition benchmark as an image. It needs matplotlib, from the extra ``plots``."""

from importlib.util import find_spec
from os import W_OK, access
from pathlib import Path
from textwrap import fill

from kvgossip.cli.bench.report import describe_setup, saturation_warning
from kvgossip.cli.bench.result import BenchmarkResult
from kvgossip.cli.terminal.exit_code import CommandError, ExitCode
from kvgossip.cli.terminal.extras import install_advice

SUFFIXES = (".png", ".svg", ".pdf")


def check_can_plot(path: Path) -> None:
    """Raise ``CommandError`` before the benchmark runs if the plot could not be saved."""
    if path.suffix.lower() not in SUFFIXES:
        reason = f"the file name must end in one of {', '.join(SUFFIXES)}"
    elif not path.parent.is_dir():
        reason = f"the directory {path.parent} does not exist"
    elif path.is_dir() or not access(path if path.exists() else path.parent, W_OK):
        reason = "this file cannot be written; choose another path"
    elif find_spec("matplotlib") is None:
        reason = f"plots need matplotlib; {install_advice('plots')}. With -o json, you get the curve as data"
    else:
        return
    raise CommandError(f"--plot {path}: {reason}", ExitCode.USAGE)


def save_plot(result: BenchmarkResult, path: Path) -> None:
    """Plot the missing data of every run, and the traffic of the median run. Raises ``CommandError``."""
    from matplotlib.figure import Figure

    figure = Figure(figsize=(9.0, 3.8), dpi=120, layout="constrained")
    figure.suptitle(fill(describe_setup(result), 115), fontsize="medium")
    if result.saturated_count:
        figure.supxlabel(fill(saturation_warning(result), 135), fontsize="small", color="tab:red")
    missing, traffic = figure.subplots(1, 2)
    median_run = result.median_run
    for outcome in result.outcomes:
        times, shares = zip(*outcome.missing, strict=True)
        alpha = 1.0 if outcome is median_run else 0.3
        percents = [100 * share for share in shares]
        missing.step(times, percents, where="post", color="tab:blue", alpha=alpha, linewidth=0.8)
        label = f"{len(times)} samples" if outcome is median_run else None
        missing.plot(times, percents, ".", color="tab:blue", alpha=alpha, label=label, clip_on=False)
    converged_s = result.medians()["converged_s"]
    label = f"converged in {converged_s:.2f} s" + (" (median)" if len(result.runs) > 1 else "")
    missing.axvline(converged_s, color="tab:green", linestyle="--", label=label)
    missing.set(ylabel="differences still missing (%)", xlim=(0, None))

    curves = {"message_bytes": "all nodes, uncompressed"}
    if result.shape is not None:
        curves["link_bytes"] = "the link, on the wire"
    start = median_run.traffic[0]
    times = tuple(sample.at_s - median_run.healed_at_s for sample in median_run.traffic)
    for name, label in curves.items():
        sent_kb = [(getattr(sample, name) - getattr(start, name)) / 1_000 for sample in median_run.traffic]
        traffic.plot(times, sent_kb, marker=".", markersize=4, label=label)
    partition_start_s = median_run.partitioned_at_s - median_run.healed_at_s
    traffic.axvspan(partition_start_s, 0.0, color="tab:orange", alpha=0.12, linewidth=0, label="partition")
    traffic.set(ylabel="total sent (kB)")

    for axes in (missing, traffic):
        axes.set(xlabel="seconds since the heal", ylim=(0, None))
        axes.grid(alpha=0.3)
        axes.legend(fontsize="small")
    try:
        figure.savefig(path)
    except OSError as error:
        raise CommandError(f"--plot {path}: {error.strerror}") from None
