//! Notifications of new blocks: per-vault tip watches.
//!
//! State is kept only for vaults that are being watched, because clients choose the vaults. The apply stage updates
//! the tips, so updates never read from storage.

use std::collections::BTreeMap;
use std::sync::Arc;

use ledger_shard::{BlockListener, NewBlock};
use ledger_types::VaultRef;
use parking_lot::Mutex;
use tokio::sync::watch;

/// Tips of the watched vaults.
#[derive(Default)]
pub struct BlockFeed {
    tips: Mutex<BTreeMap<VaultRef, watch::Sender<u64>>>,
}

impl BlockFeed {
    /// Returns a watch that starts from `tip` and sees every later tip of the vault. The vault need not exist.
    pub fn subscribe(self: &Arc<Self>, vault: VaultRef, tip: u64) -> TipWatch {
        let mut tips = self.tips.lock();
        let sender = tips.entry(vault).or_insert_with(|| watch::channel(tip).0);
        sender.send_if_modified(|seen| std::mem::replace(seen, tip.max(*seen)) < tip);
        TipWatch { feed: self.clone(), vault, tip: Some(sender.subscribe()) }
    }

    /// Waits until `is_reached` returns true, checking it now and after every new block of the vault. Returns its
    /// errors.
    pub async fn wait_until<E>(
        self: &Arc<Self>,
        vault: VaultRef,
        is_reached: impl Fn() -> Result<bool, E>,
    ) -> Result<(), E> {
        let mut tips = self.subscribe(vault, 0);
        loop {
            tips.borrow_and_update();
            if is_reached()? {
                return Ok(());
            }
            tips.changed().await.expect("the feed keeps the sender of a watched vault");
        }
    }

    /// Number of watched vaults.
    pub fn watched(&self) -> usize {
        self.tips.lock().len()
    }

    /// Looks up the tips of all watched vaults. Needed after a snapshot was installed, since its blocks were not
    /// announced.
    pub fn refresh(&self, tip_of: impl Fn(VaultRef) -> Option<u64>) {
        let watched: Vec<VaultRef> = self.tips.lock().keys().copied().collect();
        for vault in watched {
            if let Some(tip) = tip_of(vault) {
                self.advance(vault, tip);
            }
        }
    }

    /// Notifies the watchers of the vault, if there are any, of a new tip.
    pub fn advance(&self, vault: VaultRef, tip: u64) {
        if let Some(sender) = self.tips.lock().get(&vault) {
            sender.send_if_modified(|seen| std::mem::replace(seen, tip.max(*seen)) < tip);
        }
    }
}

impl BlockListener for BlockFeed {
    fn on_blocks(&self, blocks: &[NewBlock]) {
        for block in blocks {
            self.advance(block.vault, block.height);
        }
    }

    fn is_watched(&self, vault: VaultRef) -> bool {
        self.tips.lock().contains_key(&vault)
    }
}

/// Watches the tip of a vault.
pub struct TipWatch {
    feed: Arc<BlockFeed>,
    vault: VaultRef,
    /// Receiver of the vault's tip height; `None` only during drop.
    tip: Option<watch::Receiver<u64>>,
}

impl TipWatch {
    /// The newest tip; [`TipWatch::changed`] waits for one after it.
    pub fn borrow_and_update(&mut self) -> u64 {
        *self.receiver().borrow_and_update()
    }

    /// Waits for a tip that was not seen yet. Errors if the sender was dropped.
    pub async fn changed(&mut self) -> Result<(), watch::error::RecvError> {
        self.receiver().changed().await
    }

    fn receiver(&mut self) -> &mut watch::Receiver<u64> {
        self.tip.as_mut().expect("the receiver is set until drop")
    }
}

impl Drop for TipWatch {
    /// The last watcher removes the vault's entry.
    fn drop(&mut self) {
        let mut tips = self.feed.tips.lock();
        // Hold the lock, so that exactly one of two concurrent drops sees itself as the last watcher.
        self.tip = None;
        if tips.get(&self.vault).is_some_and(|sender| sender.receiver_count() == 0) {
            tips.remove(&self.vault);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refresh_notifies_watchers_after_snapshot() {
        let feed = Arc::new(BlockFeed::default());
        let (watched, other) = (VaultRef::new(1, 1), VaultRef::new(1, 2));
        let mut tip = feed.subscribe(watched, 5);
        let mut unknown = feed.subscribe(other, 5);
        feed.refresh(|vault| (vault == watched).then_some(9));
        assert!(tip.receiver().has_changed().is_ok_and(|changed| changed));
        assert_eq!(tip.borrow_and_update(), 9);
        assert!(unknown.receiver().has_changed().is_ok_and(|changed| !changed));
        // A tip never decreases.
        feed.refresh(|_| Some(7));
        assert_eq!((tip.borrow_and_update(), unknown.borrow_and_update()), (9, 7));
    }

    #[test]
    fn feed_keeps_no_state_for_unwatched_vaults() {
        let feed = Arc::new(BlockFeed::default());
        let vault = VaultRef::new(1, 1);
        let (first, mut second) = (feed.subscribe(vault, 0), feed.subscribe(vault, 0));
        for unknown in 2..100 {
            drop(feed.subscribe(VaultRef::new(9, unknown), 0));
        }
        assert_eq!(feed.watched(), 1);
        drop(first);
        feed.advance(vault, 4);
        assert_eq!(second.borrow_and_update(), 4, "the one that is left goes on");
        drop(second);
        assert_eq!(feed.watched(), 0);
    }
}
