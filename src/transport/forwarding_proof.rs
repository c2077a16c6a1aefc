//! Signed bearer tokens that authenticate requests between nodes, whether forwarded for a client or the node's own.
//!
//! A token (pass) holds the sender, the receiver and an expiry time, signed with the sender's node key. It is reused
//! for half an hour, so verification is usually a string comparison. No other header counts as proof, because clients
//! can set any header.
//!
//! An eavesdropper can copy a token; preventing that requires transport security. A copy is valid only at the node or
//! address that it names, until it expires.

use std::collections::BTreeMap;
use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use ledger_proof::NodeKey;
use ledger_proof::note::is_statement_signed;
use ledger_shard::Clock;
use ledger_types::{ClusterId, NodeId};
use parking_lot::Mutex;
use tonic::metadata::AsciiMetadataValue;
use tonic::service::Interceptor;
use tonic::{Request, Status};

use crate::membership::NodeIdentity;

/// The header that carries a pass.
pub const FORWARDED_BY: &str = "ledger-forwarded-by";
/// The header that carries the pass of a request that is a node's own.
pub const MEMBER: &str = "ledger-member";
/// The receiver in a pass that names an address instead: numbers start at 1.
const BY_ADDRESS: NodeId = NodeId(0);
/// Prefixes of the signed bytes, so that a pass cannot be confused with another statement of the node.
const PURPOSE: &[u8] = b"forwarded request\0";
const MEMBER_PURPOSE: &[u8] = b"request of a member\0";
/// Validity of a new pass in seconds. If clocks differ by more, requests are only counted twice.
const VALID_S: u64 = 3600;
/// Longest text to parse: three numbers and a signature.
const PASS_BYTES_MAX: usize = 160;

/// The content of a pass.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Claim {
    from: NodeId,
    to: NodeId,
    /// Unix seconds.
    until_s: u64,
}

/// A verified pass.
#[derive(Debug)]
struct KnownPass {
    pass: AsciiMetadataValue,
    address: String,
    public_key: [u8; 32],
    until_s: u64,
}

/// Creates this node's passes, and verifies those of others.
pub struct ForwardingProofs {
    cluster: ClusterId,
    node: NodeId,
    key: Arc<NodeKey>,
    /// The current pass for each target node or address.
    own: Mutex<BTreeMap<(NodeId, String), (AsciiMetadataValue, u64)>>,
    /// The last valid pass of each node, of both kinds.
    known: Mutex<BTreeMap<(NodeId, NodeId), KnownPass>>,
}

impl ForwardingProofs {
    /// Creates passes with this identity and key.
    pub fn new(identity: &NodeIdentity, key: Arc<NodeKey>) -> ForwardingProofs {
        ForwardingProofs {
            cluster: identity.cluster,
            node: identity.node,
            key,
            own: Mutex::default(),
            known: Mutex::default(),
        }
    }

    /// The header value that proves to node `to` that a request comes from this node, at `now_s` (Unix seconds) and for
    /// a while after.
    pub fn pass(&self, to: NodeId, now_s: u64) -> AsciiMetadataValue {
        self.issue(to, String::new(), now_s)
    }

    /// The same for a request of this node's own, to whoever is at `address`: a pass must be of no use to somebody who has
    /// the address of a former member.
    fn member_pass(&self, address: &str, now_s: u64) -> AsciiMetadataValue {
        self.issue(BY_ADDRESS, address.to_owned(), now_s)
    }

    fn issue(&self, to: NodeId, address: String, now_s: u64) -> AsciiMetadataValue {
        let target = (to, address);
        let mut own = self.own.lock();
        if let Some((pass, renewed_s)) = own.get(&target)
            && (*renewed_s..renewed_s.saturating_add(VALID_S / 2)).contains(&now_s)
        {
            return pass.clone();
        }
        own.retain(|_, (_, renewed_s)| now_s < renewed_s.saturating_add(VALID_S));
        let (to, address) = &target;
        let claim = Claim { from: self.node, to: *to, until_s: now_s.saturating_add(VALID_S) };
        let signature = self.key.sign_statement(&self.statement(claim, address));
        let pass = AsciiMetadataValue::try_from(written(claim, &signature));
        let pass = pass.expect("digits, points and base64 are plain text");
        own.insert(target, (pass.clone(), now_s));
        pass
    }

    /// The node that sent a pass with a forwarded request. `key_of` returns the keys of the cluster's nodes. `None`: the pass
    /// is invalid, expired, or made for another node.
    pub fn check(
        &self,
        pass: &AsciiMetadataValue,
        key_of: impl FnOnce(NodeId) -> Option<[u8; 32]>,
        now_s: u64,
    ) -> Option<NodeId> {
        self.check_for(self.node, "", pass, key_of, now_s)
    }

    /// The same for a pass with a request that is the node's own, which it sent to this address.
    pub fn check_member(
        &self,
        address: &str,
        pass: &AsciiMetadataValue,
        key_of: impl FnOnce(NodeId) -> Option<[u8; 32]>,
        now_s: u64,
    ) -> Option<NodeId> {
        self.check_for(BY_ADDRESS, address, pass, key_of, now_s)
    }

    fn check_for(
        &self,
        to: NodeId,
        address: &str,
        pass: &AsciiMetadataValue,
        key_of: impl FnOnce(NodeId) -> Option<[u8; 32]>,
        now_s: u64,
    ) -> Option<NodeId> {
        let text = pass.to_str().ok().filter(|text| text.len() <= PASS_BYTES_MAX)?;
        let (claim, signature) = read(text)?;
        if claim.to != to || claim.until_s <= now_s {
            return None;
        }
        let public_key = key_of(claim.from)?;
        if let Some(known) = self.known.lock().get(&(claim.from, to))
            && (known.until_s, known.public_key) == (claim.until_s, public_key)
            && known.pass == *pass
            && known.address == address
        {
            return Some(claim.from);
        }
        let signature = URL_SAFE_NO_PAD.decode(signature).ok()?;
        if !is_statement_signed(&public_key, &self.statement(claim, address), &signature) {
            return None;
        }
        let (pass, address) = (pass.clone(), address.to_owned());
        let known = KnownPass { pass, address, public_key, until_s: claim.until_s };
        self.known.lock().insert((claim.from, to), known);
        Some(claim.from)
    }

    fn statement(&self, claim: Claim, address: &str) -> Vec<u8> {
        let Claim { from, to, until_s } = claim;
        let numbers = [from.0, to.0, until_s].map(u64::to_be_bytes);
        let purpose = if to == BY_ADDRESS { MEMBER_PURPOSE } else { PURPOSE };
        [purpose, &self.cluster.0, numbers.as_flattened(), address.as_bytes()].concat()
    }
}

/// Adds the proof that a request is this node's own. Does nothing for a process that belongs to no cluster.
#[derive(Clone, Default)]
pub struct MemberPass {
    /// With the time of most nodes: one with a wrong clock could not even find out.
    issuer: Option<(Arc<ForwardingProofs>, Arc<dyn Clock>)>,
    address: Arc<str>,
}

impl std::fmt::Debug for MemberPass {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "MemberPass({})", self.address)
    }
}

impl MemberPass {
    /// Passes of this node.
    pub fn new(proofs: Arc<ForwardingProofs>, clock: Arc<dyn Clock>) -> MemberPass {
        MemberPass { issuer: Some((proofs, clock)), ..MemberPass::default() }
    }

    /// The same for requests to this address.
    pub fn to(&self, address: &str) -> MemberPass {
        MemberPass { issuer: self.issuer.clone(), address: address.into() }
    }

    /// The value of the header.
    pub fn value(&self) -> Option<AsciiMetadataValue> {
        let (proofs, clock) = self.issuer.as_ref()?;
        Some(proofs.member_pass(&self.address, clock.now().wall_s()))
    }
}

impl Interceptor for MemberPass {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        if let Some(pass) = self.value() {
            request.metadata_mut().insert(MEMBER, pass);
        }
        Ok(request)
    }
}

fn written(claim: Claim, signature: &[u8]) -> String {
    let Claim { from, to, until_s } = claim;
    format!("{from}.{to}.{until_s}.{}", URL_SAFE_NO_PAD.encode(signature))
}

fn read(text: &str) -> Option<(Claim, &str)> {
    let mut parts = text.splitn(4, '.');
    let mut number = || parts.next()?.parse::<u64>().ok();
    let (from, to, until_s) = (NodeId(number()?), NodeId(number()?), number()?);
    Some((Claim { from, to, until_s }, parts.next()?))
}

#[cfg(test)]
mod tests {
    use ledger_types::StoreId;

    use super::*;

    fn node(number: u64, cluster: u8) -> ForwardingProofs {
        let identity = NodeIdentity {
            node: NodeId(number),
            name: number.to_string(),
            store: StoreId([1; 16]),
            cluster: ClusterId([cluster; 16]),
            domain: "a.ledger".to_owned(),
            advertise_addr: String::new(),
            boot_counter: 1,
        };
        ForwardingProofs::new(&identity, Arc::new(key(number)))
    }

    fn key(number: u64) -> NodeKey {
        NodeKey::from_seed(&[u8::try_from(number).unwrap(); 32])
    }

    fn key_of(number: NodeId) -> Option<[u8; 32]> {
        (1..=3).contains(&number.0).then(|| key(number.0).public_key())
    }

    #[test]
    fn a_pass_is_good_from_one_node_to_one_other_for_a_while() {
        let (one, two) = (node(1, 7), node(2, 7));
        let pass = one.pass(NodeId(2), 1000);
        for now_s in [1000, 1001, 1000 + VALID_S - 1] {
            assert_eq!(two.check(&pass, key_of, now_s), Some(NodeId(1)), "{now_s}");
        }
        assert_eq!(two.check(&pass, key_of, 1000 + VALID_S), None, "it has ended");
        assert_eq!(node(3, 7).check(&pass, key_of, 1000), None, "it was made for another");
        assert_eq!(node(2, 8).check(&pass, key_of, 1000), None, "another cluster");
        let gone = |_| None;
        assert_eq!(two.check(&pass, gone, 1000), None, "the node was removed since");
        let replaced = |_| Some(key(3).public_key());
        assert_eq!(two.check(&pass, replaced, 1000), None, "its key is another by now");
    }

    #[test]
    fn a_members_pass_is_good_at_one_address_and_not_for_forwarded_requests() {
        let (one, two) = (node(1, 7), node(2, 7));
        let own = one.member_pass("b:1", 1000);
        assert_eq!(two.check_member("b:1", &own, key_of, 1000), Some(NodeId(1)));
        assert_eq!(two.check_member("c:1", &own, key_of, 1000), None, "it was sent elsewhere");
        assert_eq!(two.check(&own, key_of, 1000), None, "it names no node");
        let forwarded = one.pass(NodeId(2), 1000);
        assert_eq!(two.check_member("b:1", &forwarded, key_of, 1000), None);
        assert_eq!(two.check(&forwarded, key_of, 1000), Some(NodeId(1)));
    }

    #[test]
    fn one_pass_serves_until_half_of_its_time_is_over() {
        let one = node(1, 7);
        let first = one.pass(NodeId(2), 1000);
        assert_eq!(one.pass(NodeId(2), 1000 + VALID_S / 2 - 1), first);
        assert_ne!(one.pass(NodeId(3), 1000), first);
        let next = one.pass(NodeId(2), 1000 + VALID_S / 2);
        assert_ne!(next, first);
        assert_ne!(one.pass(NodeId(2), 10), next, "the clock was set back");
    }

    #[test]
    fn what_a_client_can_make_up_is_no_pass() {
        let two = node(2, 7);
        let good = node(1, 7).pass(NodeId(2), 1000).to_str().unwrap().to_owned();
        assert!(good.len() <= PASS_BYTES_MAX);
        let (claim, signature) = good.rsplit_once('.').unwrap();
        let longer = format!("1.2.{}.{signature}", 1000 + 2 * VALID_S);
        let unsigned = format!("{claim}.{}", URL_SAFE_NO_PAD.encode([0; 64]));
        let other = format!("3.{}", good.split_once('.').unwrap().1);
        for text in ["", "1", "1.2.3", "1.2.99999.", claim, &longer, &unsigned, &other, &good[1..]]
        {
            let pass = AsciiMetadataValue::try_from(text).unwrap();
            assert_eq!(two.check(&pass, key_of, 1000), None, "{text:?}");
        }
        let pass = AsciiMetadataValue::try_from(good).unwrap();
        assert_eq!(two.check(&pass, key_of, 1000), Some(NodeId(1)));
    }
}
