//! Records the history that the checkers verify, with timestamps from a single clock. It does no checking itself.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use ledger_history::record::{Call, Operation, Outcome, Reply, SeenBlock};
use ledger_proof::BlockHeader;
use ledger_types::VaultRef;
use parking_lot::Mutex;

#[derive(Clone, Debug, Default)]
pub(crate) struct Records {
    /// Operations in order of completion.
    pub(crate) operations: Vec<Operation>,
    /// The blocks that any observer saw.
    pub(crate) blocks: Vec<SeenBlock>,
    /// Descriptions of the detected violations.
    pub(crate) violations: Vec<String>,
    /// Operations by call and outcome, and other counters.
    pub(crate) counts: BTreeMap<&'static str, u64>,
    /// The event log with the faults and their times.
    pub(crate) diary: Vec<String>,
}

#[derive(Debug)]
pub(crate) struct Recorder {
    begun: Instant,
    pub(crate) records: Mutex<Records>,
    stop: AtomicBool,
}

impl Recorder {
    pub(crate) fn new() -> Recorder {
        let (records, stop) = (Mutex::default(), AtomicBool::new(false));
        Recorder { begun: Instant::now(), records, stop }
    }

    /// Nanoseconds since the start, on the history's only clock.
    pub(crate) fn now_ns(&self) -> u64 {
        u64::try_from(self.begun.elapsed().as_nanos()).expect("a round is shorter than centuries")
    }

    pub(crate) fn elapsed(&self) -> Duration {
        self.begun.elapsed()
    }

    /// Signals all recording tasks to stop.
    pub(crate) fn stop(&self) {
        self.stop.store(true, Ordering::Relaxed);
    }

    pub(crate) fn is_stopped(&self) -> bool {
        self.stop.load(Ordering::Relaxed)
    }

    pub(crate) fn operation(&self, operation: Operation) {
        let call = match operation.call {
            Call::Set(_) => "set",
            Call::Create(_) => "create",
            Call::Replace { .. } => "replace",
            Call::Delete => "delete",
            Call::Read => "read",
        };
        let outcome = match &operation.outcome {
            Outcome::Done { reply: Reply::Written { .. }, .. } => "written",
            Outcome::Done { reply: Reply::ConditionFailed, .. } => "condition failed",
            Outcome::Done { reply: Reply::Value(_), .. } => "value read",
            Outcome::Failed => "failed",
            Outcome::Unknown => "unknown",
        };
        self.count(call);
        self.count(outcome);
        self.records.lock().operations.push(operation);
    }

    pub(crate) fn block(&self, block: SeenBlock) {
        self.records.lock().blocks.push(block);
    }

    /// Records a block header that `witness` observed.
    pub(crate) fn header(&self, witness: &str, vault: VaultRef, header: &BlockHeader) {
        self.block(SeenBlock {
            witness: witness.to_owned(),
            vault,
            height: header.height,
            block_hash: header.block_hash(),
            state_root: header.state_root,
        });
    }

    pub(crate) fn violation(&self, what: String) {
        self.records.lock().violations.push(what);
    }

    /// Adds a line with the time to the event log.
    pub(crate) fn note(&self, what: &str) {
        let at = self.elapsed().as_secs_f64();
        self.records.lock().diary.push(format!("{at:>9.3} s  {what}"));
    }

    pub(crate) fn count(&self, what: &'static str) {
        self.count_many(what, 1);
    }

    pub(crate) fn count_many(&self, what: &'static str, times: u64) {
        *self.records.lock().counts.entry(what).or_default() += times;
    }
}
