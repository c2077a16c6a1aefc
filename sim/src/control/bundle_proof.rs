//! Signed proofs of trust bundles, which a membership change of `_system` needs.
//!
//! The proof and its signatures are real, so that the controller verifies them as in production. The cosigning protocol
//! is not simulated: every reachable node with a replica of `_system` signs.

use ledger_proof::system_entity::bundle_key;
use ledger_proof::{
    BlockHeader, BlockProof, Checkpoint, Origin, ReadItem, SignedNote, VerifiedRead,
};
use ledger_types::{StateKey, VaultRef};

use crate::setup::DOMAIN;
use crate::world::World;

impl World {
    /// Proves the bundle with this sequence number from the replica of `_system` in slot `place`.
    pub(super) fn prove_bundle(&mut self, place: usize, sequence: u64) -> Result<Vec<u8>, String> {
        let (vault, keys) = (VaultRef::SYSTEM, [StateKey::entity(&bundle_key(sequence))]);
        let node = &mut self.nodes[place];
        let applier = &mut node.process.as_mut().expect("it proves").applier;
        let state =
            applier.prove(vault, &keys, None, &node.disk).map_err(|error| error.to_string())?;
        let origin = Origin { domain: DOMAIN.to_owned(), vault, log_epoch: state.log_epoch };
        let checkpoint = Checkpoint { origin, size: state.log_size, root: state.log_root };
        let time_s = node.clock.now(self.now).wall_s();
        let signers =
            self.nodes.iter().filter(|peer| self.peer_metadata(place, peer.place).is_some());
        let cosignatures = signers.map(|peer| peer.key().cosign(&checkpoint, &peer.name, time_s));
        let block = BlockProof {
            note: SignedNote::new(&checkpoint, cosignatures.collect()).encode(),
            header: BlockHeader::decode(&state.header).map_err(|error| error.to_string())?,
            header_path: state.inclusion,
            consistency: None,
        };
        let items =
            state.keys.into_iter().map(|key| ReadItem { proof: key.proof, value: key.value });
        Ok(VerifiedRead { block, items: items.collect() }.encode())
    }
}
