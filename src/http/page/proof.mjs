// The "Verify a proof" panel. The verifier runs in the browser and makes no network requests.
import { check as verify } from "./verifier.mjs";

const at = (id) => document.getElementById(id);
const numbers = new Intl.NumberFormat("en");
const MEANING_OF_NODE =
  "These keys came from this node, so verification shows that the signed data is consistent, but not that this is " +
  "the expected cluster. Compare the fingerprint with the sha256sum of your operator's trust file, or load that file.";

let module = null;
// The visitor's trust file, if one was chosen.
let ownTrust = null;
// The last proof as it was loaded, before any forgery by this page.
let proof = null;
// When that proof was fetched, in Unix seconds; 0 for a file, which may be old.
let fetched = 0;

async function check(trustBytes, proofBytes, now) {
  module ??= await WebAssembly.compileStreaming(fetch("page/verifier.wasm"));
  return verify(module, trustBytes, proofBytes, now);
}

function rows(list, pairs) {
  const cells = pairs.flatMap(([name, value, isHash]) => {
    const [term, text] = [document.createElement("dt"), document.createElement("dd")];
    [term.textContent, text.textContent] = [name, value];
    if (isHash) text.className = "hash";
    return [term, text];
  });
  list.replaceChildren(...cells);
}

function day(seconds) {
  return new Date(Number(seconds) * 1000).toLocaleDateString("en", { dateStyle: "long" });
}

function showTrust(report) {
  const found = new Map(report);
  at("source").textContent = ownTrust ? `These are the keys in ${ownTrust.name}, which you chose.` : MEANING_OF_NODE;
  if (!found.has("domain")) return;
  const rule = `${found.get("required")} of ${found.get("trusted")} keys must sign, until ${day(found.get("expires"))}`;
  rows(at("keys"), [
    ["Cluster", found.get("domain")],
    [`Bundle ${found.get("bundle")}`, rule],
    ["Fingerprint", found.get("fingerprint"), true],
  ]);
}

function say(state, result, pairs) {
  at("outcome").hidden = false;
  at("outcome").dataset.state = state;
  at("result").textContent = result;
  rows(at("proved"), pairs);
}

// Shows only verified facts. The proof binds the vault's ID, but not its name.
function proved(report) {
  const found = new Map(report);
  const [vault, height, size] = ["vault", "height", "size"].map((name) => found.get(name));
  const newest = BigInt(size) - 1n;
  const past = BigInt(height) < newest ? `; the newest is ${numbers.format(newest)}` : "";
  const pairs = [
    ["Query", found.get("query")],
    ["Vault", vault === "0/0" ? "0/0 (_system)" : vault],
    ["Block", `${numbers.format(height)}${past}`],
    ["Block time", found.get("time")],
    ["Signed by", `${found.get("signers")} nodes, ${found.get("signed")}`],
    ["State root", found.get("state"), true],
    ["Key count", numbers.format(found.get("entries"))],
  ];
  if (found.has("transaction")) pairs.push(["Transaction", found.get("transaction"), true]);
  if (found.has("items")) pairs.push(["Result", `the complete list has ${numbers.format(found.get("items"))} items`]);
  // Keys never go into the first column, where they could pose as one of the labels above.
  const results = report.flatMap(([label, text], place) => {
    if (label === "operation") return [["Operation", text]];
    if (label !== "key") return [];
    const [state, value] = report[place + 1];
    return [[state[0].toUpperCase() + state.slice(1), value ? `${text} = ${value}` : text]];
  });
  const hidden = Number(found.get("items") ?? found.get("keys") ?? found.get("operations")) - results.length;
  if (hidden > 0) results.push(["Not shown", `${numbers.format(hidden)} more; ledger-cli verify prints all`]);
  return [...pairs, ...results];
}

async function bytesOf(path) {
  const answer = await fetch(path, { cache: "no-store" });
  if (!answer.ok) throw new Error((await answer.text()).trim());
  return new Uint8Array(await answer.arrayBuffer());
}

async function trusted() {
  return ownTrust ? ownTrust.bytes : bytesOf("page/trust");
}

// `now` is 0 for files: they may be old. `changes` describes any forgery by this page, and is shown on rejection.
async function examine(bytes, now, changes = []) {
  // Without a proof the verifier reports the trust file alone, and rejects nothing.
  if (bytes.length === 0) throw new Error("the proof is empty");
  const report = await check(await trusted(), bytes, now);
  showTrust(report);
  const refusal = report.find(([name]) => name === "refused");
  if (refusal) say("bad", `Rejected: ${refusal[1]}`, changes);
  else say("good", "Verified by your browser", proved(report));
  return new Map(report);
}

function now() {
  return Math.floor(Date.now() / 1000);
}

// Runs one action of the panel at a time, and shows why it failed.
async function act(action) {
  const controls = document.querySelectorAll("#proof button, #proof input, #proof select");
  controls.forEach((control) => (control.disabled = true));
  try {
    await action();
  } catch (error) {
    at("after").hidden = true;
    say("warn", `Not verified: ${error.message}`, []);
  } finally {
    controls.forEach((control) => (control.disabled = false));
  }
}

function keep(bytes, name, time) {
  [proof, fetched] = [bytes, time];
  const link = at("save");
  if (link.href) URL.revokeObjectURL(link.href);
  link.href = URL.createObjectURL(new Blob([bytes], { type: "application/octet-stream" }));
  link.download = name;
  at("after").hidden = false;
}

at("check").addEventListener("submit", (event) => {
  event.preventDefault();
  checkNewest();
});

function checkNewest() {
  return act(async () => {
    const vault = at("vault").value;
    const bytes = await bytesOf(`page/proof/${vault}`);
    const time = now();
    const found = await examine(bytes, time);
    keep(bytes, `vault-${vault.replace("/", "-")}-block-${found.get("height") ?? "unknown"}.proof`, time);
  });
}

at("forge").addEventListener("click", () => {
  act(async () => {
    // The end of the proof holds the Merkle path from the block to the signed checkpoint.
    const forged = proof.slice();
    const place = Math.max(0, forged.length - 40);
    forged[place] ^= 1;
    const [byte, all] = [place + 1, forged.length].map((number) => numbers.format(number));
    await examine(forged, fetched, [["Forged", `one bit, in byte ${byte} of ${all}`]]);
  });
});

at("proof-file").addEventListener("change", ({ target }) => {
  const [file] = target.files;
  if (!file) return;
  act(async () => {
    const bytes = new Uint8Array(await file.arrayBuffer());
    await examine(bytes, 0);
    keep(bytes, file.name, 0);
  });
  target.value = "";
});

at("trust-file").addEventListener("change", ({ target }) => {
  const [file] = target.files;
  if (!file) return;
  act(async () => {
    const chosen = { name: file.name, bytes: new Uint8Array(await file.arrayBuffer()) };
    const report = await check(chosen.bytes, new Uint8Array(), 0);
    const refusal = report.find(([name]) => name === "refused");
    if (refusal) throw new Error(refusal[1]);
    ownTrust = chosen;
    showTrust(report);
    if (proof) await examine(proof, fetched);
  });
  target.value = "";
});

// Lets the visitor choose among these vaults and the cluster's metadata.
export function offer(vaults) {
  const here = vaults.filter((vault) => vault.height !== null);
  const choices = [...here.map((vault) => [`${vault.namespace}/${vault.vault}`, vault.name]), ["0/0", "_system"]];
  const list = at("vault");
  if (choices.map(([value]) => value).join() === [...list.options].map((option) => option.value).join()) return;
  const chosen = list.value;
  list.replaceChildren(...choices.map(([value, name]) => new Option(`${name} (vault ${value})`, value)));
  if (choices.some(([value]) => value === chosen)) list.value = chosen;
  // Verify the first vault automatically, to demonstrate the panel.
  if (!chosen) checkNewest();
}
