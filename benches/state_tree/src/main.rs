//! Benchmarks updates and proofs in the state tree.
//!
//! Measured are the CPU time of the single thread, and the bytes of pages with their keys. Rows, record hashes and the
//! in-memory store are not counted.
//!
//! `state_tree [KEYS]...`, by default 10,000 and 1,000,000 keys. Five million need less than 4 GiB of memory.
//!
//! `state_tree packages [BLOCKS]` prints the size of verified reads of one key instead, in a vault with that many
//! blocks and keys, by default 1,000,000.

mod cost;
mod package;
mod rows;
mod table;
mod tree;
mod workload;

use std::process::ExitCode;

use peak_alloc::PeakAlloc;
use table::Report;
use tree::{FlushPolicy, LedgerTree};
use workload::Draw;

#[global_allocator]
static ALLOCATOR: PeakAlloc = PeakAlloc;

/// Default memory budget for a node's trees.
const BUDGET_BYTES: usize = 64 * 1024 * 1024;
/// Pairs of keys per batch and minimum changed keys per measurement. Small batches cost more per key, so they run
/// fewer.
const BATCHES: [(u64, u64); 4] = [(1, 3_000), (10, 10_000), (100, 30_000), (1_000, 60_000)];
/// Minimum number of changed keys with write-behind pages: enough for two flushes of the maximum size.
const BEHIND_KEYS: u64 = 56_000;
const PROOFS: u64 = 5_000;
/// Items per page of a list.
const LIST_ITEMS: usize = 100;

fn main() -> ExitCode {
    let words: Vec<String> = std::env::args().skip(1).collect();
    if let Some((_, blocks)) = words.split_first().filter(|(first, _)| *first == "packages") {
        let Some(blocks) = package_blocks(blocks) else { return misused() };
        package::measure(blocks);
        return ExitCode::SUCCESS;
    }
    let Some(sizes) = sizes(&words) else { return misused() };
    let mut report = Report::default();
    for keys in sizes {
        measure(keys, &mut report);
    }
    report.print();
    ExitCode::SUCCESS
}

fn package_blocks(words: &[String]) -> Option<u64> {
    match words {
        [] => Some(1_000_000),
        [blocks] => blocks.parse().ok().filter(|blocks| *blocks >= 1_000),
        _ => None,
    }
}

fn sizes(words: &[String]) -> Option<Vec<u64>> {
    if words.is_empty() {
        return Some(vec![10_000, 1_000_000]);
    }
    words.iter().map(|word| word.parse().ok().filter(|keys| *keys >= 1_000)).collect()
}

fn measure(keys: u64, report: &mut Report) {
    let mut tree = LedgerTree::filled(keys);
    let mut draw = Draw::new(keys);
    tree.update(&mut draw, 1_000, 10_000, FlushPolicy::Behind);
    measure_updates("all in memory", keys, &mut tree, &mut draw, report);
    let turnover = tree.turn_over(keys, 100, BEHIND_KEYS);
    report.updates("all in memory, pages behind, half new and half deleted", keys, 100, &turnover);
    report.proofs("key", keys, &tree.prove_keys(&mut draw, PROOFS));
    let lists = tree.prove_lists(&mut draw, LIST_ITEMS, PROOFS / 10);
    report.proofs(&format!("list of {LIST_ITEMS}"), keys, &lists);
    let pages = tree.page_bytes();
    let (allocated, output) = tree.limit(BUDGET_BYTES);
    report.note(format!(
        "{keys} keys, all in memory: {output} bytes by the tree's own count, {allocated} by the \
         allocator's; {pages} bytes of pages"
    ));
    if output <= BUDGET_BYTES {
        return;
    }
    // Fill the budget before measuring.
    tree.update(&mut draw, 100, 60_000, FlushPolicy::Behind);
    measure_updates("64 MiB", keys, &mut tree, &mut draw, report);
    report.proofs("key, 64 MiB", keys, &tree.prove_keys(&mut draw, PROOFS));
    let (allocated, output) = tree.limit(BUDGET_BYTES);
    report.note(format!(
        "{keys} keys within 64 MiB: {output} bytes by the tree's own count, {allocated} by the \
         allocator's"
    ));
}

fn measure_updates(
    memory: &str,
    keys: u64,
    tree: &mut LedgerTree,
    draw: &mut Draw,
    report: &mut Report,
) {
    for (batch, changed) in BATCHES {
        let cost = tree.update(draw, batch, BEHIND_KEYS, FlushPolicy::Behind);
        report.updates(&format!("{memory}, pages behind"), keys, batch, &cost);
        let cost = tree.update(draw, batch, changed, FlushPolicy::EveryBatch);
        report.updates(&format!("{memory}, pages every batch"), keys, batch, &cost);
    }
}

#[expect(clippy::print_stderr, reason = "prints the usage")]
fn misused() -> ExitCode {
    eprintln!("usage: state_tree [KEYS]..., or state_tree packages [BLOCKS]");
    ExitCode::FAILURE
}
