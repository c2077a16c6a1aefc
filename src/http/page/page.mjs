// Renders the cluster status and refreshes it periodically. Names are untrusted: set them as text, never as markup.
import { offer } from "./proof.mjs";

const SHARDS_SHOWN = 60;
// Request timeout in milliseconds.
const ANSWER_TIME_MAX = 10_000;
const UNITS = ["B", "KiB", "MiB", "GiB", "TiB", "PiB"];
const numbers = new Intl.NumberFormat("en");
const at = (id) => document.getElementById(id);

function element(tag, attributes, ...children) {
  const made = document.createElement(tag);
  for (const [name, value] of Object.entries(attributes)) made.setAttribute(name, value);
  made.append(...children);
  return made;
}

function counted(count, what) {
  return `${numbers.format(count)} ${what}${count === 1 ? "" : "s"}`;
}

function size(bytes) {
  let unit = 0;
  for (; bytes >= 1024 && unit + 1 < UNITS.length; unit += 1) bytes /= 1024;
  return `${bytes.toFixed(bytes < 10 && unit > 0 ? 1 : 0)} ${UNITS[unit]}`;
}

function age(time) {
  const seconds = Math.max(0, Math.round((Date.now() - time) / 1000));
  if (seconds < 60) return seconds < 2 ? "now" : `${seconds} s ago`;
  const minutes = Math.floor(seconds / 60);
  if (minutes < 60) return `${minutes} min ago`;
  return minutes < 2880 ? `${Math.floor(minutes / 60)} h ago` : `${Math.floor(minutes / 1440)} days ago`;
}

// Rendered elements of each list, by key. Unchanged elements are reused, so that nothing flickers or loses focus.
const shown = new WeakMap();

function fill(list, items, key, build) {
  const before = shown.get(list) ?? new Map();
  const now = new Map();
  for (const item of items) {
    const [name, text] = [key(item), JSON.stringify(item)];
    const known = before.get(name);
    now.set(name, known?.text === text ? known : { text, node: build(item, before.size > 0 && !known) });
  }
  shown.set(list, now);
  [...now.values()].forEach(({ node }, place) => {
    if (list.children[place] !== node) list.insertBefore(node, list.children[place] ?? null);
  });
  while (list.children.length > now.size) list.lastElementChild.remove();
}

function showHealth({ summary, exit_code: code }) {
  const [, found, advice] = /^\w+: (.*?)\. (.*)$/s.exec(summary) ?? [null, summary, ""];
  at("health").dataset.state = code === 0 ? "good" : code === 11 ? "bad" : "warn";
  at("headline").textContent =
    code === 0 ? `Healthy: ${found}` : found.charAt(0).toUpperCase() + found.slice(1);
  at("advice").textContent = advice;
}

function fact(name, value) {
  return element("div", {}, element("dt", {}, name), element("dd", {}, value));
}

function nodeCard(node) {
  const state = !node.reachable ? "bad" : node.state === "ready" ? "good" : "warn";
  const known = (value) => (node.reachable ? numbers.format(value) : "?");
  const card = element(
    "li",
    { "data-state": state, title: node.address },
    element("div", { class: "title" }, element("strong", {}, `Node ${node.name}`), element("span", { class: "state" }, node.state)),
    element(
      "dl",
      { class: "facts" },
      fact("leaders", known(node.leaders)),
      fact("replicas", known(node.replicas)),
      fact("lag (entries)", node.lag_entries === null ? "?" : numbers.format(node.lag_entries)),
    ),
  );
  const { disk_size_bytes: total, disk_free_bytes: free } = node;
  if (total > 0) {
    const used = Math.floor(((total - free) * 100) / total);
    const bar = element("progress", { max: 100, value: used, "aria-label": "disk used" });
    const texts = [`${used}% of ${size(total)} used`, `version ${node.version}`];
    card.append(element("div", { class: "disk" }, bar, ...texts.map((text) => element("span", {}, text))));
  }
  card.append(...node.not_ready.map((reason) => element("p", { class: "why" }, reason)));
  return card;
}

// Renders node names, with the leader highlighted.
function replicas(nodes, leader) {
  const node = (name) => element("span", name === leader ? { class: "leads", title: "leader" } : {}, name);
  return element("div", { class: "replicas" }, ...nodes.map(node));
}

function shardCard(shard) {
  const state = !shard.accepts_writes ? "bad" : shard.problem ? "warn" : "good";
  const card = element(
    "li",
    { "data-state": state },
    element(
      "div",
      { class: "title" },
      element("strong", {}, shard.shard === 0 ? "_system" : `Shard ${shard.shard}`),
      element("small", {}, shard.shard === 0 ? "metadata" : counted(shard.vaults, "vault")),
    ),
    replicas(shard.voters, shard.leader),
  );
  if (shard.problem) card.append(element("p", { class: "why" }, shard.problem));
  return card;
}

function showCluster(cluster) {
  at("cluster").textContent = cluster.cluster ?? "not a cluster member yet";
  at("seen").textContent = `reported by node ${cluster.node}`;
  at("blocks-place").textContent = `on node ${cluster.node}`;
  document.title = cluster.exit_code === 0 ? "Ledger" : "Ledger: degraded";
  showHealth(cluster);
  fill(at("nodes"), cluster.nodes, (node) => `${node.name} ${node.address}`, nodeCard);
  // Unhealthy shards come first, regardless of their ID.
  const shards = cluster.shards.filter((shard) => shard.problem);
  shards.push(...cluster.shards.filter((shard) => !shard.problem));
  fill(at("shards"), shards.slice(0, SHARDS_SHOWN), (shard) => shard.shard, shardCard);
  const left = shards.length - SHARDS_SHOWN;
  at("more-shards").hidden = left <= 0;
  const state = shards[SHARDS_SHOWN]?.problem ? "some unhealthy" : "all healthy";
  at("more-shards").textContent = `${counted(left, "more shard")}, ${state}; see ledger-cli shard list`;
}

function blockRow(block, isNew) {
  const what = block.transactions === null ? "" : counted(block.transactions, "transaction");
  return element(
    "li",
    isNew ? { class: "new" } : {},
    element("span", { class: "name", title: block.name }, block.name),
    element("span", { class: "right" }, `#${numbers.format(block.height)}`),
    element("small", {}, what, what && ", ", element("span", { class: "hash", title: block.hash }, block.hash.slice(0, 12))),
    element("small", { class: "right" }, element("time", { "data-time": block.time_ms }, age(block.time_ms))),
  );
}

function showBlocks({ blocks }) {
  at("no-blocks").hidden = blocks.length > 0;
  fill(at("blocks"), blocks.slice(0, 11), (block) => `${block.vault} ${block.height}`, blockRow);
  for (const time of document.querySelectorAll("time")) time.textContent = age(Number(time.dataset.time));
}

function vaultRow(vault) {
  const height = vault.height === null ? "on other nodes" : numbers.format(vault.height);
  return element(
    "tr",
    {},
    element("td", {}, vault.name),
    element("td", { class: "number" }, height),
    element("td", {}, replicas(vault.nodes, vault.leader)),
  );
}

// Vaults after the first page. They are fetched once and not refreshed.
const later = [];
let next = null;

function showVaults(first) {
  next = later.length > 0 ? next : first.next;
  const vaults = [...first.vaults, ...later];
  at("more").hidden = !next;
  at("no-vaults").hidden = vaults.length > 0;
  fill(at("vaults"), vaults, (vault) => `${vault.namespace}/${vault.vault}`, vaultRow);
  offer(vaults);
}

async function ask(path) {
  const answer = await fetch(path, { cache: "no-store", signal: AbortSignal.timeout(ANSWER_TIME_MAX) });
  if (!answer.ok) throw new Error(await answer.text());
  return answer.json();
}

function visible() {
  return new Promise((resolve) => {
    if (!document.hidden) return resolve();
    document.addEventListener("visibilitychange", resolve, { once: true });
  });
}

// Polls an endpoint, pausing while the tab is hidden.
async function follow(path, pause, show, fail = () => {}) {
  for (;;) {
    await visible();
    try {
      show(await ask(path));
    } catch (error) {
      fail(error);
    }
    await new Promise((resolve) => setTimeout(resolve, pause));
  }
}

at("more").addEventListener("click", async () => {
  const page = await ask(`page/vaults?after=${next}`);
  later.push(...page.vaults);
  next = page.next;
  showVaults(await ask("page/vaults"));
});

follow("page/cluster", 2500, showCluster, () => {
  at("health").dataset.state = "bad";
  at("headline").textContent = "Failed to fetch the cluster status from this node";
  at("advice").textContent = "Showing the last known status. Every other node also serves this page.";
});
follow("page/blocks", 1000, showBlocks);
follow("page/vaults", 3000, showVaults);
