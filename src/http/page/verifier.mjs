// Runs the verifier, a WebAssembly module without imports. Copies the inputs into its memory and decodes its report.

// Decodes the report into name-value pairs. Each string is length-prefixed.
function fields(report) {
  const texts = [];
  for (let place = 0; place < report.byteLength; ) {
    const length = report.getUint32(place, true);
    const bytes = new Uint8Array(report.buffer, report.byteOffset + place + 4, length);
    texts.push(new TextDecoder().decode(bytes));
    place += 4 + length;
  }
  return Array.from({ length: texts.length / 2 }, (_, number) => texts.slice(2 * number, 2 * number + 2));
}

// Verifies a proof against a trust bundle at Unix time `now`; 0 skips the freshness check. Each call uses a new
// instance of the module, so that no state carries over.
export async function check(module, trust, proof, now) {
  const { exports: verifier } = await WebAssembly.instantiate(module, {});
  for (const [room, bytes] of [[verifier.trust_room, trust], [verifier.proof_room, proof]]) {
    const place = room(bytes.length) >>> 0;
    if (place === 0) throw new Error("the file is too large for a proof");
    new Uint8Array(verifier.memory.buffer, place, bytes.length).set(bytes);
  }
  const length = verifier.check(BigInt(now));
  return fields(new DataView(verifier.memory.buffer, verifier.report() >>> 0, length));
}
