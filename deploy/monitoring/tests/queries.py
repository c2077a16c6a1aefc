"""Runs every query of the rules and the dashboard against a real Prometheus that scrapes recorded node metrics.

Fails if a query has an error, selects what no node exports, or leaves a panel empty. Needs `prometheus` in the PATH.
"""

import json
import re
import socket
import subprocess
import sys
import tempfile
import threading
import time
import urllib.parse
import urllib.request
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

HERE = Path(__file__).resolve().parent
NODES = HERE / "nodes"
NAMESPACE, JOB = "inferadb", "ledger"
VARIABLES = {"$namespace": NAMESPACE, "$job": JOB, "$__rate_interval": "1m"}
PATIENCE_S = 60

GROUPING = re.compile(r"\b(?:by|without|on|ignoring|group_left|group_right)\s*\(([^)]*)\)")
SELECTOR = re.compile(r"(?<![\w:$\"])([a-zA-Z_:][\w:]*)\b(?!\s*\()\s*(\{[^}]*\})?")
OPERATORS = {"and", "or", "unless", "bool", "offset"}


class Exporter(BaseHTTPRequestHandler):
    """Serves a node's recorded metrics: the earlier scrape on its first request, then the later one."""

    asked = set()

    def do_GET(self):
        scrape = "later" if self.path in self.asked else "earlier"
        self.asked.add(self.path)
        text = (NODES / f"{self.path.strip('/')}.{scrape}.txt").read_bytes()
        self.send_response(200)
        self.send_header("Content-Type", "text/plain; version=0.0.4")
        self.end_headers()
        self.wfile.write(text)

    def log_message(self, *_):
        pass


class Prometheus:
    """A Prometheus server that has the rules and scrapes the exporter."""

    def __init__(self, directory, exporter):
        with socket.socket() as probe:
            probe.bind(("127.0.0.1", 0))
            self.address = f"127.0.0.1:{probe.getsockname()[1]}"
        nodes = sorted({path.name.split(".")[0] for path in NODES.iterdir()})
        target = {"targets": [f"127.0.0.1:{exporter}"]}
        labels = [{"__metrics_path__": f"/{node}", "instance": node, "namespace": NAMESPACE} for node in nodes]
        configuration = {
            "global": {"scrape_interval": "1s", "evaluation_interval": "1s"},
            "rule_files": [str(HERE.parent / "rules.yaml")],
            "scrape_configs": [{"job_name": JOB, "static_configs": [target | {"labels": each} for each in labels]}],
        }
        # JSON is YAML.
        (directory / "prometheus.yaml").write_text(json.dumps(configuration))
        self.log = directory / "log"
        arguments = [
            "prometheus",
            f"--config.file={directory}/prometheus.yaml",
            f"--storage.tsdb.path={directory}/data",
            f"--web.listen-address={self.address}",
        ]
        with open(self.log, "w") as log:
            self.process = subprocess.Popen(arguments, stdout=log, stderr=log)

    def get(self, what, **parameters):
        """The data of a response. Raises ValueError with the reason if the request was rejected."""
        url = f"http://{self.address}/api/v1/{what}?{urllib.parse.urlencode(parameters)}"
        try:
            with urllib.request.urlopen(url, timeout=30) as answer:
                return json.load(answer)["data"]
        except urllib.error.HTTPError as refusal:
            raise ValueError(refusal.read().decode()) from None

    def wait(self, query):
        deadline = time.monotonic() + PATIENCE_S
        while time.monotonic() < deadline and self.process.poll() is None:
            try:
                if self.get("query", query=query)["result"]:
                    return
            except (OSError, ValueError):
                pass
            time.sleep(0.5)
        sys.exit(f"Prometheus returned no result for {query}:\n{self.log.read_text()}")


def selectors(query):
    """The metric name and label matchers of each selector in a query."""
    found = SELECTOR.findall(re.sub(r"\[[^]]*\]", "", GROUPING.sub("", query)))
    return [(name, matchers) for name, matchers in found if name not in OPERATORS]


def problems(prometheus, query):
    """Problems with the metric and label names in a query."""
    labels = set()
    for name, matchers in selectors(query):
        series = prometheus.get("series", **{"match[]": name + matchers})
        if not series:
            yield f"no node exports {name}{matchers}"
            return
        known = {label for each in series for label in each}
        labels |= known
        named = set(re.findall(r"(\w+)\s*[!=]", matchers))
        yield from (f"{name} has no label {label}" for label in named - known)
    grouped = {label for group in GROUPING.findall(query) for label in re.findall(r"\w+", group)}
    yield from (f"nothing has the label {label}" for label in grouped - labels)


def panel_problems(prometheus, target):
    """Problems with a dashboard query."""
    query = target["expr"]
    for variable, value in VARIABLES.items():
        query = query.replace(variable, value)
    yield from problems(prometheus, query)
    result = prometheus.get("query", query=query)["result"]
    if not result:
        yield "the panel stays empty"
    for label in re.findall(r"\{\{(\w+)\}\}", target["legendFormat"]):
        if any(label not in series["metric"] for series in result):
            yield f"the legend names {label}, which the result lacks"


def dashboard_queries():
    """Every dashboard query, with its location."""
    dashboard = json.loads((HERE.parent / "dashboard.json").read_text())
    for variable in dashboard["templating"]["list"]:
        if variable["type"] == "query":
            # Grafana's label_values(SELECTOR, LABEL) is not PromQL.
            series, label = re.fullmatch(r"label_values\((.+), (\w+)\)", variable["query"]).groups()
            yield variable["label"], {"expr": f"count by ({label}) ({series})", "legendFormat": f"{{{{{label}}}}}"}
    for panel in dashboard["panels"]:
        yield from ((panel["title"], target) for target in panel.get("targets", []))


def check(prometheus):
    """Returns all problems, each with its location and query, and the number of queries."""
    found, count = [], 0
    groups = prometheus.get("rules")["groups"]
    for rule in (rule for group in groups for rule in group["rules"]):
        count += 1
        reasons = list(problems(prometheus, rule["query"]))
        if rule["health"] != "ok":
            reasons.append(rule.get("lastError", rule["health"]))
        found += [f"{rule['name']}: {reason}: {rule['query']}" for reason in reasons]
    for place, target in dashboard_queries():
        count += 1
        try:
            reasons = list(panel_problems(prometheus, target))
        except ValueError as refusal:
            reasons = [str(refusal)]
        found += [f"{place}: {reason}: {target['expr']}" for reason in reasons]
    return found, count


def main():
    exporter = ThreadingHTTPServer(("127.0.0.1", 0), Exporter)
    threading.Thread(target=exporter.serve_forever, daemon=True).start()
    with tempfile.TemporaryDirectory() as directory:
        prometheus = Prometheus(Path(directory), exporter.server_port)
        try:
            # This rule is the last to get a value, because it needs two scrapes.
            prometheus.wait("request_latency_p99 > 0 and on () (count(ledger_ready) == 3)")
            found, count = check(prometheus)
        finally:
            prometheus.process.terminate()
            prometheus.process.wait()
    if found:
        sys.exit("\n".join(found))
    print(f"{count} queries returned a result")


if __name__ == "__main__":
    main()
