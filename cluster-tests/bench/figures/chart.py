"""The throughput chart. Its background is transparent, and its colours suit light and dark pages."""

from pathlib import Path

import matplotlib.pyplot as plt
from catalogue import THROUGHPUT, Figure, rounded
from matplotlib.axes import Axes
from results import Run

TEXT = "#757d87"
COLOURS = ["#2f81f7", "#db7b12"]
BAR_HEIGHT = 0.42
STYLE = {
    "font.size": 11,
    "font.sans-serif": ["DejaVu Sans", "Helvetica", "Arial"],
    "text.color": TEXT,
    "ytick.color": TEXT,
    "axes.edgecolor": TEXT,
    # Text stays text, and the same results give the same file.
    "svg.fonttype": "none",
    "svg.hashsalt": "warren",
}


def draw_panel(axes: Axes, run: Run, title: str, figures: list[Figure]) -> None:
    for broker, colour in enumerate(COLOURS):
        values = [figure.values(run)[broker] for figure in figures]
        positions = [row + (broker - 0.5) * BAR_HEIGHT for row in range(len(figures))]
        bars = axes.barh(positions, [value or 0 for value in values], BAR_HEIGHT, color=colour)
        axes.bar_label(bars, ["no result" if value is None else rounded(value) for value in values], padding=4, fontsize=10)
    axes.set_title(title, loc="left", fontsize=11, fontweight="bold")
    axes.set_yticks(range(len(figures)), [figure.label for figure in figures])
    axes.margins(x=0.18)
    axes.set(xticks=[], xlim=(0, None), ylim=(len(figures) - 0.4, -0.6))
    axes.tick_params(length=0)
    axes.spines[["top", "right", "bottom"]].set_visible(False)


def draw(run: Run, path: Path) -> None:
    groups = {title: [figure for figure in figures if figure.compared] for title, figures in THROUGHPUT.items()}
    rows = [len(figures) for figures in groups.values()]
    plt.switch_backend("svg")
    with plt.rc_context(STYLE):
        chart, panels = plt.subplots(len(rows), figsize=(8.5, 1.7 + 0.4 * sum(rows)), height_ratios=rows, layout="constrained")
        for axes, (title, figures) in zip(panels, groups.items(), strict=True):
            draw_panel(axes, run, title, figures)
        names = [f"Warren {run.facts['warren']}", f"RabbitMQ {run.facts['rabbitmq']}"]
        title = "Messages per second; each panel has its own scale"
        chart.legend(panels[0].containers, names, title=title, loc="outside upper center", ncols=2, frameon=False)
        chart.savefig(path, transparent=True, metadata={"Date": None})
