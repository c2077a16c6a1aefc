"""Compares the alerts of rules.yaml with the table in docs/operations/README.md."""

import re
import sys
from pathlib import Path

MONITORING = Path(__file__).resolve().parents[1]
PAGE = MONITORING.parents[1] / "docs/operations/README.md"
AT_ONCE = "at once"
RULE = re.compile(r"- alert: (\w+)\n +expr: (.+)\n(?: +for: (\w+)\n)? +labels: \{severity: (\w+)\}")


def rules():
    text = (MONITORING / "rules.yaml").read_text()
    found = {(name, severity, query, wait or AT_ONCE) for name, query, wait, severity in RULE.findall(text)}
    assert len(found) == text.count("- alert:"), "rules.yaml has an alert that this check cannot read"
    return found


def documented():
    """Yields the documented alerts. A row has the expression and, per severity, the threshold if there is one."""
    for line in PAGE.read_text().splitlines():
        if line.startswith("| `Ledger"):
            name, measured, warning, critical, wait = (cell.strip(" `") for cell in line.split("|")[1:6])
            for severity, level in [("warning", warning), ("critical", critical)]:
                if level:
                    yield name, severity, f"{measured} {level}", wait


def main():
    rule_set, row_set = rules(), set(documented())
    problems = [f"{PAGE.name} lacks {rule}" for rule in sorted(rule_set - row_set)]
    problems += [f"rules.yaml lacks {row}" for row in sorted(row_set - rule_set)]
    if problems:
        sys.exit("\n".join(problems))
    print(f"{len(rule_set)} alerts are documented")


if __name__ == "__main__":
    main()
