"""Tables of what turns.py has measured."""
import re
import statistics
import sys
from typing import Any

Data = dict[str, Any]
BEGIN = "<!-- Made by bench/turns.py, which replaces what stands here. -->"
END = "<!-- The end of what bench/turns.py makes. -->"
# The kinds of server in each additional table.
PEERS = {"fan-out": ("nats", "centrifugo"), "durable": ("jetstream",)}


def put(page: str, data: Data) -> str:
    """The page, with the tables between its comments."""
    if page.count(BEGIN) != 1 or page.count(END) != 1:
        sys.exit(f"the page has no place for the tables, which is between these lines:\n{BEGIN}\n{END}")
    head, rest = page.split(BEGIN)
    return f"{head}{BEGIN}\n{write(data)}{END}{rest.split(END)[1]}"


def write(data: Data) -> str:
    """Each load on all nodes, then the comparisons with other kinds of server, then what went wrong."""
    nodes = [name for name, server in data["servers"].items() if server["kind"] == "im"]
    notes: list[str] = []
    parts = [about(data)]
    if nodes:
        parts.append(compare(data, nodes, notes))
    for title, kinds in PEERS.items():
        peers = [name for name, server in data["servers"].items() if server["kind"] in kinds]
        if loads := [name for name in data["loads"] if any(run["server"] in peers for run in runs(data, name))]:
            parts.append(compare_peers(data, title, loads, peers, notes))
    if notes:
        parts.append("".join(f"{number}) {text}  \n" for number, text in enumerate(notes, 1)))
    return "\n".join(parts)


def runs(data: Data, load: str, server: str | None = None) -> list[Data]:
    return [run for run in data["runs"] if run["load"] == load and server in (None, run["server"])]


def hardware(machine: Data) -> str:
    return (
        f"{machine['processors']} processors ({machine['model']}), {machine['memory_gb']} GB, Linux "
        f"{machine['linux']}, fdatasync {machine['fdatasync_ms']} ms"
    )


def about(data: Data) -> str:
    rounds = max(run["round"] for run in data["runs"])
    versions = ", ".join(f"{name} ({server['version']})" for name, server in data["servers"].items())
    # Files that were written before do not say it.
    source = f"; commit {data['source']}" if "source" in data else ""
    others = statistics.median(run["others_cores"] for run in data["runs"] if "others_cores" in run)
    how = "One round" if rounds == 1 else f"Medians of {rounds} rounds, with the range in parentheses"
    return (
        f"{data['date']}: {hardware(data['machine'])}. {versions}{source}.\n"
        f"{how}. Background load: {number(others)} cores.\n"
    )


def compare(data: Data, nodes: list[str], notes: list[str]) -> str:
    """Each load, the CPU that others take for what the first node does, and what the generator took beside that."""
    first, *others = nodes
    ratios = (title for name in others for title in (f"CPU ratio, {name} ÷ {first}", f"p50 and p99, {first} ÷ {name}"))
    lines = head(["workload", *nodes, *ratios, "generator"])
    for name, load in data["loads"].items():
        own = runs(data, name, first)
        cells = [load["what"], *(cell(runs(data, name, node), notes) for node in nodes)]
        for other in (runs(data, name, node) for node in others):
            cells += [ratio(own, other, "server_us"), f"{ratio(other, own, 'p50_ms')}, {ratio(other, own, 'p99_ms')}"]
        shares = [100 * run["generator_us"] / run["server_us"] for run in own if run.get("server_us")]
        cells.append(f"{spread(shares)} %" if shares else "–")
        lines.append(row(cells))
    return "\n".join(lines) + f"\n\n`generator`: CPU time of `jindou bench` relative to {first}.\n"


def compare_peers(data: Data, title: str, loads: list[str], servers: list[str], notes: list[str]) -> str:
    lines = head([title, *servers])
    for name in loads:
        cells = (cell(runs(data, name, server), notes) for server in servers)
        lines.append(row([data["loads"][name]["what"], *cells]))
    return "\n".join(lines) + "\n"


def head(names: list[str]) -> list[str]:
    return [row(names), "|" + "---|" * len(names)]


def row(cells: list[str]) -> str:
    return f"| {' | '.join(cells)} |"


def cell(measured: list[Data], notes: list[str]) -> str:
    """CPU, rate and latency, and the numbers of notes on what went wrong."""
    marks = []
    for failure in sorted({re.sub(r"^[\d,]+ ", "", failure) for run in measured for failure in run["failures"]}):
        if failure not in notes:
            notes.append(failure)
        marks.append(f"{notes.index(failure) + 1})")
    good = [run for run in measured if "server_us" in run]
    if not good:
        return " ".join(["–", *marks])
    cpu, rate, p50, p99 = (spread([run[key] for run in good]) for key in ("server_us", "per_s", "p50_ms", "p99_ms"))
    unit = {"delivery": "deliveries"}.get(good[0]["unit"], f"{good[0]['unit']}s")
    text = f"{cpu} µs, {rate} {unit}/s, p50 {p50} ms, p99 {p99} ms"
    if trips := [run["round_trip_ms"] for run in good if "round_trip_ms" in run]:
        text += f", measured round trip {spread(trips)} ms"
    return " ".join([text, *marks])


def ratio(base: list[Data], other: list[Data], key: str) -> str:
    """A result of `other` divided by that of `base`, round by round."""
    of_round = {run["round"]: run[key] for run in base if run.get(key)}
    ratios = [run[key] / of_round[run["round"]] for run in other if key in run and run["round"] in of_round]
    if not ratios:
        return "–"
    return f"{spread(ratios)} ×"


def spread(values: list[float]) -> str:
    low, middle, high = (number(value) for value in (min(values), statistics.median(values), max(values)))
    return middle if low == high else f"{middle} ({low}–{high})"


def number(value: float) -> str:
    """Three digits; more of them are noise."""
    if value >= 100:
        return f"{float(f'{value:.3g}'):,.0f}"
    text = f"{value:.{1 if value >= 10 else 2}f}"
    return text.rstrip("0").rstrip(".") if "." in text else text
