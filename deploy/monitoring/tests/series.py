"""Reduces a recording from record.py to small test data: series.py DIRECTORY

Writes the series that the rules read into each scenario's test, below its `input_series:` line, and two scrapes of each healthy
node into nodes/.
"""

import re
import sys
from itertools import groupby
from pathlib import Path

HERE = Path(__file__).resolve().parent
INTERVAL_S = 15
TARGET = 'instance="{}", job="ledger", namespace="inferadb"'
# The series of a node that is down: a stale marker, then no samples.
GONE, NOTHING = "stale", "_"
LINE_MAX = 120
# Keep only the histogram of the method that clients used throughout, and the buckets around the rules' thresholds.
METHOD = 'method="ledger.v1.WriteService/Write"'
BUCKET_MIN_S = 0.05


def scrapes(state):
    """For each scrape of a scenario, the nodes that responded, with their series and values."""
    files = sorted(state.iterdir())
    last = max(int(path.name.split(".")[0]) for path in files)
    found = [{} for _ in range(last // INTERVAL_S + 1)]
    for path in files:
        second, node = path.name.split(".")
        lines = (line for line in path.read_text().splitlines() if not line.startswith("#"))
        found[int(second) // INTERVAL_S][node] = dict(line.rsplit(" ", 1) for line in lines)
    return found


def is_unused(series, value):
    """True for the histogram of a method that was never called. These make up most of a scrape."""
    return series.startswith("ledger_request_duration_seconds") and value == "0"


def values(found, node, series):
    """The values of one series in the notation of promtool."""
    values = [scrape.get(node, {}).get(series, NOTHING) for scrape in found]
    for index in range(1, len(values)):
        if values[index] == NOTHING and values[index - 1] not in (NOTHING, GONE):
            values[index] = GONE
    for value, run in groupby(values):
        length = len(list(run))
        if value == NOTHING:
            yield f"_x{length}"
        elif length > 2 and value != GONE:
            yield f"{value}+0x{length - 1}"
        else:
            yield from [value] * length


def is_needed(name, labels, names):
    """True for a series that a rule reads and that can change its result."""
    if name not in names or "le=" not in labels:
        return name in names
    bound = re.search(r'le="(.+?)"', labels)[1]
    return METHOD in labels and (bound == "+Inf" or float(bound) >= BUCKET_MIN_S)


def wrapped(key, words):
    """A YAML field with a quoted string, wrapped over several lines."""
    lines, line = [], f"{key}: '"
    for word in words:
        if len(line) + len(word) > LINE_MAX - 2:
            lines.append(line.rstrip())
            line = " " * 10
        line += word + " "
    return "\n".join([*lines, line.rstrip() + "'"])


def write_series(state, names):
    path = HERE / f"{state.name}.yaml"
    head, mark, _ = path.read_text().partition("    input_series:\n")
    found, written = scrapes(state), []
    for node in sorted({node for scrape in found for node in scrape}):
        last = {series: value for scrape in found for series, value in scrape.get(node, {}).items()}
        for series in sorted(last):
            name, _, labels = series.rstrip("}").partition("{")
            if is_needed(name, labels, names):
                labels = ", ".join([*([labels.replace('",', '", ')] if labels else []), TARGET.format(node)])
                written.append(wrapped("      - series", f"{name}{{{labels}}}".split()))
                written.append(wrapped("        values", values(found, node, series)))
    path.write_text(head + mark + "\n".join(written) + "\n")


def write_nodes(state):
    found = scrapes(state)
    (HERE / "nodes").mkdir(exist_ok=True)
    for when, scrape in [("earlier", found[-2]), ("later", found[-1])]:
        for node, series in scrape.items():
            used = [f"{name} {value}\n" for name, value in series.items() if not is_unused(name, value)]
            (HERE / "nodes" / f"{node}.{when}.txt").write_text("".join(used))


def main(directory):
    names = set(re.findall(r"ledger_\w+|vault_health\b", (HERE.parent / "rules.yaml").read_text()))
    for state in Path(directory).iterdir():
        write_series(state, names)
    write_nodes(Path(directory) / "healthy")


if __name__ == "__main__":
    main(sys.argv[1])
