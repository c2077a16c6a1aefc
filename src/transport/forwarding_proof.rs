//! Signed bearer tokens that authenticate requests between nodes, whether forwarded for a client or the node's own.
//!
//! A token (`pass` in identifiers) holds the sender, the receiver and an expiry time, signed with the sender's node
//! key. It is reused for half an hour, so verification is usually a string comparison. No other header counts as proof,
//! because clients can set any header.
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

/// The header that carries the token of a forwarded client request.
pub const FORWARDED_BY: &str = "ledger-forwarded-by";
/// The header that carries the membership token of a node's own request.
pub const MEMBER: &str = "ledger-member";
/// The receiver ID in a token that is bound to an address instead of a node. Real node IDs start at 1.
const BY_ADDRESS: NodeId = NodeId(0);
/// Prefixes of the signed bytes, so that a token cannot be confused with another statement that the node signs.
const PURPOSE: &[u8] = b"forwarded request\0";
const MEMBER_PURPOSE: &[u8] = b"request of a member\0";
/// Validity of a new token in seconds. If clock skew exceeds it, the only effect is that forwarded requests count
/// against limits on both nodes.
const VALID_S: u64 = 3600;
/// Maximum length of a token in bytes: three numbers and a signature.
const PASS_BYTES_MAX: usize = 160;

/// The signed content of a token.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Claim {
    from: NodeId,
    to: NodeId,
    /// Expiry time in Unix seconds.
    until_s: u64,
}

/// A cached token that has been verified.
#[derive(Debug)]
struct KnownPass {
    pass: AsciiMetadataValue,
    address: String,
    public_key: [u8; 32],
    until_s: u64,
}

/// Issues this node's tokens, and verifies those of other nodes.
pub struct ForwardingProofs {
    cluster: ClusterId,
    node: NodeId,
    key: Arc<NodeKey>,
    /// The current token for each target node or address.
    own: Mutex<BTreeMap<(NodeId, String), (AsciiMetadataValue, u64)>>,
    /// The last valid forwarding token and membership token of each node.
    known: Mutex<BTreeMap<(NodeId, NodeId), KnownPass>>,
}

impl ForwardingProofs {
    /// Creates a token issuer with this identity and key.
    pub fn new(identity: &NodeIdentity, key: Arc<NodeKey>) -> ForwardingProofs {
        ForwardingProofs {
            cluster: identity.cluster,
            node: identity.node,
            key,
            own: Mutex::default(),
            known: Mutex::default(),
        }
    }

    /// The token that proves to node `to` that a forwarded request comes from this node. It is valid at `now_s` (Unix
    /// seconds) and for a while after.
    pub fn pass(&self, to: NodeId, now_s: u64) -> AsciiMetadataValue {
        self.issue(to, String::new(), now_s)
    }

    /// The membership token for this node's own requests to `address`. It is bound to that address, so that a host that
    /// takes over a former member's address cannot replay it elsewhere.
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

    /// Verifies the token of a forwarded request, and returns the sending node. `key_of` returns the keys of the
    /// cluster's nodes. Returns `None` if the token is invalid, expired, or issued for another node.
    pub fn check(
        &self,
        pass: &AsciiMetadataValue,
        key_of: impl FnOnce(NodeId) -> Option<[u8; 32]>,
        now_s: u64,
    ) -> Option<NodeId> {
        self.check_for(self.node, "", pass, key_of, now_s)
    }

    /// Like `check`, but for the membership token of a node's own request, which was sent to `address`.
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

/// Adds the membership token to this node's own requests. Does nothing for a process that belongs to no cluster.
#[derive(Clone, Default)]
pub struct MemberPass {
    /// The token issuer, and a clock with the cluster time. With a wrong local clock, the node's requests would be
    /// rejected, and it could not even detect the skew.
    issuer: Option<(Arc<ForwardingProofs>, Arc<dyn Clock>)>,
    address: Arc<str>,
}

impl std::fmt::Debug for MemberPass {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "MemberPass({})", self.address)
    }
}

impl MemberPass {
    /// Creates an interceptor that issues this node's membership tokens.
    pub fn new(proofs: Arc<ForwardingProofs>, clock: Arc<dyn Clock>) -> MemberPass {
        MemberPass { issuer: Some((proofs, clock)), ..MemberPass::default() }
    }

    /// Returns a copy that issues tokens for requests to `address`.
    pub fn to(&self, address: &str) -> MemberPass {
        MemberPass { issuer: self.issuer.clone(), address: address.into() }
    }

    /// The token to send in the header; `None` if this process belongs to no cluster.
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
    fn token_is_bound_to_sender_and_receiver_and_expires() {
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
    fn member_token_is_bound_to_address_and_invalid_for_forwarding() {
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
    fn token_is_reused_for_half_of_its_lifetime() {
        let one = node(1, 7);
        let first = one.pass(NodeId(2), 1000);
        assert_eq!(one.pass(NodeId(2), 1000 + VALID_S / 2 - 1), first);
        assert_ne!(one.pass(NodeId(3), 1000), first);
        let next = one.pass(NodeId(2), 1000 + VALID_S / 2);
        assert_ne!(next, first);
        assert_ne!(one.pass(NodeId(2), 10), next, "the clock was set back");
    }

    #[test]
    fn token_check_rejects_forged_values() {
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
