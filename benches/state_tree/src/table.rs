//! Formats the result tables for updates and proofs.

use std::time::Duration;

use crate::cost::us_each;

/// The cost of a number of changed keys in one tree.
#[derive(Default)]
pub(crate) struct Updates {
    pub(crate) keys: u64,
    /// Computing the new root of every batch, including all reads of stored nodes and rows.
    pub(crate) update: Duration,
    /// Time spent encoding pages.
    pub(crate) flush: Duration,
    /// Time spent evicting from memory.
    pub(crate) evict: Duration,
    /// Total size of the written pages, including their keys.
    pub(crate) written_bytes: u64,
    /// Maximum memory that the tree reports.
    pub(crate) held_bytes_max: usize,
}

/// The cost of creating and checking one kind of proof.
#[derive(Default)]
pub(crate) struct Proofs {
    pub(crate) count: u64,
    pub(crate) make: Duration,
    pub(crate) verify: Duration,
    pub(crate) bytes: u64,
}

/// Both tables. Rows are also printed immediately, because a run takes minutes.
#[derive(Default)]
pub(crate) struct Report {
    updates: Vec<String>,
    proofs: Vec<String>,
    notes: Vec<String>,
}

impl Report {
    pub(crate) fn updates(&mut self, setup: &str, keys: u64, batch: u64, cost: &Updates) {
        let each = |spent| us_each(spent, cost.keys);
        let row = format!(
            "| {setup} | {keys} | {batch} | {:.1} | {:.1} | {:.1} | {:.1} | {} | {:.1} |",
            each(cost.update + cost.flush + cost.evict),
            each(cost.update),
            each(cost.flush),
            each(cost.evict),
            cost.written_bytes / cost.keys.max(1),
            cost.held_bytes_max as f64 / 1048576.0,
        );
        emit(&row);
        self.updates.push(row);
    }

    pub(crate) fn proofs(&mut self, proof: &str, keys: u64, cost: &Proofs) {
        let row = format!(
            "| {proof} | {keys} | {:.1} | {:.1} | {} |",
            us_each(cost.make, cost.count),
            us_each(cost.verify, cost.count),
            cost.bytes / cost.count.max(1),
        );
        emit(&row);
        self.proofs.push(row);
    }

    pub(crate) fn note(&mut self, note: String) {
        emit(&note);
        self.notes.push(note);
    }

    pub(crate) fn print(&self) {
        emit(
            "\n| memory and writes | keys | batch | CPU us per key | of it update | flush | evict | bytes written per key | most held MiB |",
        );
        emit("| --- | --- | --- | --- | --- | --- | --- | --- | --- |");
        self.updates.iter().for_each(|row| emit(row));
        emit("\n| proof | keys | make, CPU us | verify, CPU us | bytes |");
        emit("| --- | --- | --- | --- | --- |");
        self.proofs.iter().for_each(|row| emit(row));
        emit("");
        self.notes.iter().for_each(|row| emit(row));
    }
}

#[expect(clippy::print_stdout, reason = "a measurement prints its table")]
pub(crate) fn emit(line: &str) {
    println!("{line}");
}
