//! Runs the vaults of one apply batch in parallel on scoped threads.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;

use ledger_shard_core::apply::{JobRunner, SerialRunner};

/// Applies the vaults of a batch in parallel, on at most this number of threads, including the one that applies the batch.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ApplyThreads(pub(crate) usize);

impl JobRunner for ApplyThreads {
    fn run(&self, count: usize, job: &(dyn Fn(usize) + Sync)) {
        let helpers = self.0.min(count).saturating_sub(1);
        if helpers == 0 {
            return SerialRunner.run(count, job);
        }
        let next = AtomicUsize::new(0);
        // Vaults differ in their work, so each thread takes the next one as soon as it is free.
        let work = || {
            while let Some(number) =
                Some(next.fetch_add(1, Ordering::Relaxed)).filter(|n| *n < count)
            {
                job(number);
            }
        };
        thread::scope(|scope| {
            for _ in 0..helpers {
                let thread = thread::Builder::new().name("ledger-apply".to_owned());
                // If no further thread can be started, the existing ones apply the batch.
                if thread.spawn_scoped(scope, work).is_err() {
                    break;
                }
            }
            work();
        });
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use parking_lot::Mutex;

    use super::*;

    #[test]
    fn apply_threads_run_each_job_once() {
        for threads in [0, 1, 2, 5] {
            let (done, ran_on) = (Mutex::new(Vec::new()), Mutex::new(BTreeSet::new()));
            let barrier = std::sync::Barrier::new(threads.max(1));
            ApplyThreads(threads).run(9, &|number| {
                // The first jobs wait for each other, so each of them needs its own thread.
                if number < threads {
                    barrier.wait();
                }
                ran_on.lock().insert(format!("{:?}", thread::current().id()));
                done.lock().push(number);
            });
            let mut done = done.into_inner();
            done.sort_unstable();
            assert_eq!(done, (0..9).collect::<Vec<_>>());
            assert_eq!(ran_on.into_inner().len(), threads.max(1));
        }
    }
}
