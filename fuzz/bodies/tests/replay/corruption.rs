//! Systematic mutations of an input: one flipped bit per byte, truncation at every offset, extreme integers of every
//! width, an extra byte, and removed or repeated chunks.

/// Maximum mutations per file for slow targets, which verify signatures or run a cluster. They are sampled evenly.
const COSTLY: &[(&str, usize)] = &[
    ("appended_entry", 150),
    ("command_sequence", 10),
    ("raft_messages", 150),
    ("receipt", 60),
    ("saved_proof", 60),
    ("signed_note", 200),
    ("verified_list", 60),
    ("verified_read", 60),
];
/// Maximum number of mutations per file for targets that are not listed as slow.
const MUTATIONS_MAX: usize = 1500;

/// Mutations of an input, in a deterministic order.
pub(crate) fn all(target: &str, input: &[u8]) -> Vec<Vec<u8>> {
    let mut corrupt = Vec::new();
    for place in 0..input.len() {
        // The flipped bit differs from byte to byte, so that each bit position is covered.
        corrupt.push(with(input, place, &[input[place] ^ (1 << (place % 8))]));
        corrupt.push(input[..place].to_vec());
        for (width, byte) in [(1, 0xFF), (2, 0xFF), (4, 0xFF), (8, 0xFF), (4, 0x00), (8, 0x7F)] {
            if place + width <= input.len() {
                corrupt.push(with(input, place, &[byte; 8][..width]));
            }
        }
        if place % 16 == 0 {
            let after = &input[(place + 16).min(input.len())..];
            corrupt.push([&input[..place], after].concat());
            corrupt.push([input, &input[place..]].concat());
        }
    }
    let most =
        COSTLY.iter().find(|(name, _)| *name == target).map_or(MUTATIONS_MAX, |(_, most)| *most);
    let mut tried: Vec<Vec<u8>> = sample_evenly(corrupt, most);
    tried.push([input, &[0]].concat());
    tried.push([input, input].concat());
    tried.push([&[0], input].concat());
    tried
}

/// Samples at most `most` mutations evenly. The stride is odd, so that every kind of mutation is included.
fn sample_evenly(all: Vec<Vec<u8>>, most: usize) -> Vec<Vec<u8>> {
    let stride = all.len().div_ceil(most).max(1) | 1;
    all.into_iter().step_by(stride).collect()
}

fn with(input: &[u8], place: usize, bytes: &[u8]) -> Vec<u8> {
    let mut changed = input.to_vec();
    changed[place..place + bytes.len()].copy_from_slice(bytes);
    changed
}
