//! Limits concurrent historical reads and proofs, which may read many rows.
//!
//! One namespace may use half of the slots. Its excess requests wait in its own queue, so that they cannot delay other
//! namespaces.

use std::collections::HashMap;
use std::sync::Arc;

use ledger_types::NamespaceId;
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Minimum number of slots, since some of these reads block on disk I/O.
const SLOTS_MIN: usize = 4;

type Namespaces = Arc<Mutex<HashMap<NamespaceId, Arc<Semaphore>>>>;

/// Limits the number of concurrent historical reads on a node.
#[derive(Debug)]
pub struct HistoricalReadLimiter {
    slots: Arc<Semaphore>,
    namespace_max: usize,
    namespaces: Namespaces,
}

impl HistoricalReadLimiter {
    /// Creates two slots per processor.
    pub fn new(processors: usize) -> HistoricalReadLimiter {
        let max = (2 * processors).max(SLOTS_MIN);
        let slots = Arc::new(Semaphore::new(max));
        HistoricalReadLimiter { slots, namespace_max: max / 2, namespaces: Arc::default() }
    }

    /// Maximum number of slots for one namespace.
    pub fn namespace_max(&self) -> usize {
        self.namespace_max
    }

    /// Waits for a slot, behind the namespace's earlier requests. May be canceled.
    pub async fn acquire(&self, namespace: NamespaceId) -> HistoricalReadPermit {
        let mut permit = self.queue_up(namespace);
        let queue = permit.queue.clone().expect("it was just made");
        let open = "the semaphores are never closed";
        permit.permits.0 = Some(queue.acquire_owned().await.expect(open));
        permit.permits.1 = Some(self.slots.clone().acquire_owned().await.expect(open));
        permit
    }

    fn queue_up(&self, namespace: NamespaceId) -> HistoricalReadPermit {
        let mut namespaces = self.namespaces.lock();
        let queue = namespaces.entry(namespace);
        let queue = queue.or_insert_with(|| Arc::new(Semaphore::new(self.namespace_max)));
        let (queue, namespaces) = (Some(queue.clone()), self.namespaces.clone());
        HistoricalReadPermit { namespaces, namespace, queue, permits: (None, None) }
    }
}

/// A slot or a queue position, released on drop.
#[derive(Debug)]
pub struct HistoricalReadPermit {
    namespaces: Namespaces,
    namespace: NamespaceId,
    /// The namespace's semaphore; `None` only during drop.
    queue: Option<Arc<Semaphore>>,
    permits: (Option<OwnedSemaphorePermit>, Option<OwnedSemaphorePermit>),
}

impl Drop for HistoricalReadPermit {
    /// The last permit of a namespace removes its queue.
    fn drop(&mut self) {
        let mut namespaces = self.namespaces.lock();
        self.permits = (None, None);
        self.queue = None;
        if namespaces.get(&self.namespace).is_some_and(|queue| Arc::strong_count(queue) == 1) {
            namespaces.remove(&self.namespace);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    /// Acquires a slot if one is free immediately.
    async fn now(reads: &HistoricalReadLimiter, namespace: u64) -> Option<HistoricalReadPermit> {
        let permit = reads.acquire(NamespaceId(namespace));
        tokio::time::timeout(Duration::from_millis(1), permit).await.ok()
    }

    #[tokio::test]
    async fn namespace_gets_at_most_half_of_the_slots() {
        let reads = HistoricalReadLimiter::new(2);
        assert_eq!(reads.namespace_max(), 2);
        let busy = (now(&reads, 1).await.unwrap(), now(&reads, 1).await.unwrap());
        assert!(now(&reads, 1).await.is_none());
        let calm = (now(&reads, 2).await.unwrap(), now(&reads, 3).await.unwrap());
        assert!(now(&reads, 4).await.is_none(), "all are taken");
        drop(calm.0);
        assert!(now(&reads, 1).await.is_none(), "the busy namespace is at its limit");
        drop(now(&reads, 4).await.expect("another namespace gets the free slot"));
        drop((busy, calm.1));
        assert!(reads.namespaces.lock().is_empty(), "idle namespaces are removed");
        assert_eq!(reads.slots.available_permits(), 4);
    }
}
