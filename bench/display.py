"""Output of the scripts: Markdown tables, and HTML with charts that is styled like the reports of `jindou bench`."""
import html
import math
import pathlib
import statistics

STYLE = pathlib.Path(__file__).parent / "src/report/html/page.css"
LEFT, RIGHT, TOP, BOTTOM = 80, 860, 20, 240


def number(value: float) -> str:
    """Three significant digits."""
    if value >= 100:
        return f"{float(f'{value:.3g}'):,.0f}"
    return f"{value:.{1 if value >= 10 else 2}f}".rstrip("0").rstrip(".")


def spread(values: list[float]) -> str:
    low, middle, high = (number(value) for value in (min(values), statistics.median(values), max(values)))
    return middle if low == high else f"{middle} ({low}–{high})"


def head(names: list[str]) -> list[str]:
    return [row(names), "|" + "---|" * len(names)]


def row(cells: list[str]) -> str:
    return f"| {' | '.join(cells)} |"


def page(title: str, body: list[str]) -> str:
    return (
        '<!doctype html>\n<html lang="en"><meta charset="utf-8"><meta name="viewport" content="width=device-width">'
        f"{element('title', title)}<style>{STYLE.read_text()}</style>{element('h1', title)}{''.join(body)}</html>\n"
    )


def element(tag: str, text: str) -> str:
    return f"<{tag}>{html.escape(text)}</{tag}>"


def table(rows: list[list[str]]) -> str:
    """The first row is the header."""
    lines = ("<tr>" + "".join(element("td" if index else "th", cell) for cell in row) for index, row in enumerate(rows))
    return f"<table>{''.join(lines)}</table>"


def chart(title: str, shards: list[int], lines: dict[str, list[float]], cpu_count: int) -> str:
    """Both axes are linear and start at zero. Shard counts above `cpu_count` are shaded."""
    highest = max(max(values) for values in lines.values()) or 1
    power = 10.0 ** math.floor(math.log10(highest / 5))
    step = next(power * factor for factor in (1, 2, 5, 10) if 5 * power * factor >= highest)
    steps = math.ceil(highest / step)

    def x(count: int) -> int:
        return round(LEFT + (RIGHT - LEFT) * count / max(shards))

    def y(value: float) -> int:
        return round(BOTTOM - (BOTTOM - TOP) * value / (step * steps))

    svg = [f'<text x="{x(count)}" y="{BOTTOM + 18}">{count}</text>' for count in shards]
    svg.append(f'<text x="{(LEFT + RIGHT) // 2}" y="{BOTTOM + 36}">shards</text>')
    if max(shards) > cpu_count:
        svg.append(f'<path d="M{x(cpu_count)} {TOP}H{RIGHT}V{BOTTOM}H{x(cpu_count)}" fill="gray" opacity=".12"/>')
        svg.append(f'<text class="up" x="{RIGHT}" y="{TOP - 6}">shaded: more shards than CPUs</text>')
    for value in (step * index for index in range(steps + 1)):
        svg.append(f'<path class="grid" d="M{LEFT} {y(value)}H{RIGHT}"/>')
        svg.append(f'<text class="up" x="{LEFT - 8}" y="{y(value) + 4}">{number(value)}</text>')
    for colour, values in enumerate(lines.values()):
        points = [(x(count), y(value)) for count, value in zip(shards, values, strict=True)]
        path = "L".join(f"{left} {top}" for left, top in points)
        dots = "".join(f'<circle cx="{left}" cy="{top}" r="3.5" style="fill:currentColor"/>' for left, top in points)
        svg.append(f'<g class="c{colour}"><path d="M{path}"/>{dots}</g>')
    legend = "".join(f'<span class="c{colour}">{html.escape(name)}</span>' for colour, name in enumerate(lines))
    return f'<figure>{element("figcaption", title)}<svg viewBox="0 0 880 280" role="img">{"".join(svg)}</svg><p>{legend}</p></figure>'
