//! The client's trust policy: the trust bundle, voter sets, and the signature threshold for a checkpoint.
//!
//! The caller always supplies the time. Each key counts at most once, and signatures without a timestamp never count.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::ops::RangeInclusive;

use ledger_types::NodeId;
use thiserror::Error;

use crate::encoding::{DecodeError, Reader, Writer};
use crate::note::{
    Cosignature, CosignatureCache, KnownSigner, NoteError, SignedNote, cosigner_name,
};

/// First bytes of an encoded bundle; bundle files have the same format.
const MAGIC: [u8; 16] = *b"trust-bundle/v1\0";
/// Maximum voters in a bundle.
pub const BUNDLE_VOTERS_MAX: usize = 64;
/// Size of one listed voter in bytes, without its name.
const VOTER_BYTES_MIN: usize = 42;
const THRESHOLD_MAJORITY: u8 = 1;
const THRESHOLD_FIXED: u8 = 2;

/// The signature threshold: how many voters of a set must cosign a checkpoint.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Threshold {
    /// More than half of the voters.
    Majority,
    /// A fixed number of voters, regardless of the size of the set.
    Fixed(u16),
}

/// One voter of `_system`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct BundleVoter {
    /// Node ID.
    pub node: NodeId,
    /// The node's name.
    pub name: String,
    /// The node's Ed25519 public key.
    pub public_key: [u8; 32],
}

/// A client's root of trust.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct TrustBundle {
    /// The cluster's domain.
    pub domain: String,
    /// Sequence number. Each bundle is signed by the voters of its predecessor.
    pub sequence: u64,
    /// Creation time of the bundle, in Unix seconds.
    pub issued_at: u64,
    /// Expiry time of the bundle, in Unix seconds.
    pub expires_at: u64,
    /// The epoch in the origin of `_system`'s log.
    pub system_log_epoch: u64,
    /// The signature threshold: how many voters must cosign a checkpoint.
    pub threshold: Threshold,
    /// Lower bound for the threshold, also in small sets; at least 1.
    pub floor: u16,
    /// Maximum age of a valid cosignature, in seconds.
    pub max_age_seconds: u64,
    /// How far cosignatures may be ahead of the client's clock, in seconds.
    pub skew_seconds: u64,
    /// The voters of `_system`, by ascending node.
    pub voters: Vec<BundleVoter>,
}

/// A voter whose cosignature counts for a shard.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Voter {
    /// The node's name.
    pub name: String,
    /// The node's Ed25519 public key.
    pub public_key: [u8; 32],
}

/// The voters of one configuration of a shard.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct VoterSet {
    /// The voters, in any order.
    pub voters: Vec<Voter>,
}

/// The validity window for cosignature timestamps.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum TimeRule {
    /// Accepts cosignatures within the bundle's window around this time (Unix seconds); the bundle itself must not have
    /// expired.
    Now(u64),
    /// Accepts cosignatures of any age. Used for links between bundles, where only the last bundle must be current.
    Any,
}

/// The signatures of a valid checkpoint.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SignatureCount {
    /// Distinct voter keys that cosigned.
    pub keys: usize,
    /// Timestamp of the oldest counted cosignature, in Unix seconds. Data proved by the checkpoint may be cached until
    /// `max_age` after it.
    pub oldest_time: u64,
}

/// Number of signature lines that do not count for a voter set, by reason; each line once. Log signatures are not
/// included.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct IgnoredSignatures {
    /// Number of signature lines that match no key of the voter set.
    pub of_unknown_keys: usize,
    /// Number of valid signature lines of a key that was already counted.
    pub repeated: usize,
    /// Valid lines of keys of the set that exceed the bundle's maximum age.
    pub too_old: usize,
    /// Valid lines of keys of the set that are further ahead of the clock than the bundle allows.
    pub too_far_ahead: usize,
}

impl fmt::Display for IgnoredSignatures {
    /// Formats the counts, for example `; ignored: 2 too old, 1 from unknown keys`; empty if there are none.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let reasons = [
            (self.too_old, "too old"),
            (self.too_far_ahead, "dated in the future"),
            (self.repeated, "from keys already counted"),
            (self.of_unknown_keys, "from unknown keys"),
        ];
        let mut before = "; ignored: ";
        for (lines, why) in reasons.into_iter().filter(|(lines, _)| *lines > 0) {
            write!(f, "{before}{lines} {why}")?;
            before = ", ";
        }
        Ok(())
    }
}

/// Why a signed checkpoint is not trusted.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
#[allow(missing_docs, reason = "the error messages document the fields")]
pub enum CountError {
    #[error("the trust bundle expired at Unix time {expires_at}; the current time is {now}")]
    BundleExpired {
        /// Expiry time of the bundle, in Unix seconds.
        expires_at: u64,
        /// The caller's time, Unix seconds.
        now: u64,
    },
    /// The whole signed note is invalid.
    #[error(transparent)]
    Note(#[from] NoteError),
    #[error("too few valid cosignatures: got {counted}, need {required}{left_out}")]
    TooFew {
        /// Number of distinct valid keys, in the set that came closest.
        counted: usize,
        required: usize,
        /// Why the other signature lines do not count for that set.
        left_out: IgnoredSignatures,
    },
    #[error("the voter set is empty")]
    NoVoters,
}

impl TrustBundle {
    /// How many of `voters` voters must have cosigned.
    pub fn required(&self, voters: usize) -> usize {
        let by_rule = match self.threshold {
            Threshold::Majority => voters / 2 + 1,
            Threshold::Fixed(count) => usize::from(count),
        };
        by_rule.max(usize::from(self.floor)).max(1)
    }

    /// The voters of `_system` as a voter set.
    pub fn system_voters(&self) -> VoterSet {
        let voter =
            |voter: &BundleVoter| Voter { name: voter.name.clone(), public_key: voter.public_key };
        VoterSet { voters: self.voters.iter().map(voter).collect() }
    }

    /// True if the next bundle requires fewer signatures than this one.
    pub fn is_lowered_by(&self, next: &TrustBundle) -> bool {
        let counts = 1..=BUNDLE_VOTERS_MAX;
        next.floor < self.floor
            || counts.into_iter().any(|voters| next.required(voters) < self.required(voters))
    }

    /// Checks that at least the threshold of distinct keys in one voter set cosigned the note within the validity
    /// window. During a membership change, both the old and the new set are given, and either one suffices.
    pub fn count(
        &self,
        note: &SignedNote,
        sets: &[VoterSet],
        times: TimeRule,
    ) -> Result<SignatureCount, CountError> {
        self.count_remembered(note, sets, times, None)
    }

    /// Counts cosignatures, using a cache of already verified signatures.
    pub(crate) fn count_remembered(
        &self,
        note: &SignedNote,
        sets: &[VoterSet],
        times: TimeRule,
        memory: Option<&dyn CosignatureCache>,
    ) -> Result<SignatureCount, CountError> {
        let window = match times {
            TimeRule::Any => 0..=u64::MAX,
            TimeRule::Now(now) if now > self.expires_at => {
                return Err(CountError::BundleExpired { expires_at: self.expires_at, now });
            }
            TimeRule::Now(now) => {
                let oldest = now.saturating_sub(self.max_age_seconds);
                oldest..=now.saturating_add(self.skew_seconds)
            }
        };
        let known = self.known_signers(sets);
        let valid = note.cosignatures_remembered(&known, memory)?;
        let mut newest: BTreeMap<[u8; 32], u64> = BTreeMap::new();
        for cosignature in valid.iter().filter(|one| window.contains(&one.time)) {
            let time = newest.entry(cosignature.public_key).or_default();
            *time = cosignature.time.max(*time);
        }
        let mut closest: Option<(usize, usize, &VoterSet)> = None;
        for set in sets.iter().filter(|set| !set.voters.is_empty()) {
            let times: BTreeMap<[u8; 32], u64> = set
                .voters
                .iter()
                .filter_map(|voter| newest.get_key_value(&voter.public_key))
                .map(|(key, time)| (*key, *time))
                .collect();
            let (counted, required) = (times.len(), self.required(set.voters.len()));
            if counted >= required {
                let oldest_time = times.into_values().min().unwrap_or_default();
                return Ok(SignatureCount { keys: counted, oldest_time });
            }
            if closest.is_none_or(|(best, needed, _)| required - counted < needed - best) {
                closest = Some((counted, required, set));
            }
        }
        let (counted, required, set) = closest.ok_or(CountError::NoVoters)?;
        let left_out = left_out(note, &valid, set, &window);
        Err(CountError::TooFew { counted, required, left_out })
    }

    fn known_signers(&self, sets: &[VoterSet]) -> Vec<KnownSigner> {
        let mut known: Vec<KnownSigner> = Vec::new();
        for voter in sets.iter().flat_map(|set| &set.voters) {
            let name = cosigner_name(&self.domain, &voter.name);
            let signer = KnownSigner { name, public_key: voter.public_key };
            if !known.contains(&signer) {
                known.push(signer);
            }
        }
        known
    }

    /// Returns the canonical encoding, as stored in `_system` under `bundle/<n>` and in trust bundle files.
    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        let mut writer = Writer::new(&mut bytes);
        writer.raw(&MAGIC);
        writer.bytes_u16(self.domain.as_bytes());
        writer.u64(self.sequence);
        writer.u64(self.issued_at);
        writer.u64(self.expires_at);
        writer.u64(self.system_log_epoch);
        match self.threshold {
            Threshold::Majority => writer.u8(THRESHOLD_MAJORITY),
            Threshold::Fixed(count) => {
                writer.u8(THRESHOLD_FIXED);
                writer.u16(count);
            }
        }
        writer.u16(self.floor);
        writer.u64(self.max_age_seconds);
        writer.u64(self.skew_seconds);
        assert!(self.voters.len() <= BUNDLE_VOTERS_MAX, "`_system` has few voters");
        writer.u16(self.voters.len() as u16);
        for voter in &self.voters {
            writer.u64(voter.node.0);
            writer.bytes_u16(voter.name.as_bytes());
            writer.raw(&voter.public_key);
        }
        bytes
    }

    /// Decodes the output of [`TrustBundle::encode`]. Voters must be ascending and have distinct keys.
    pub fn decode(bytes: &[u8]) -> Result<TrustBundle, DecodeError> {
        let mut reader = Reader::new(bytes);
        reader.magic(MAGIC, "bundle magic", "is not trust-bundle/v1")?;
        let mut bundle = TrustBundle {
            domain: reader.name("bundle domain")?,
            sequence: reader.u64("bundle sequence")?,
            issued_at: reader.u64("issued_at")?,
            expires_at: reader.u64("expires_at")?,
            system_log_epoch: reader.u64("system log epoch")?,
            threshold: read_threshold(&mut reader)?,
            floor: reader.u16("floor")?,
            max_age_seconds: reader.u64("max_age_seconds")?,
            skew_seconds: reader.u64("skew_seconds")?,
            voters: Vec::new(),
        };
        if bundle.floor == 0 {
            return Err(DecodeError::invalid("floor", "must be at least 1"));
        }
        let count = usize::from(reader.u16("bundle voters")?);
        let count = reader.count("bundle voters", count, BUNDLE_VOTERS_MAX, VOTER_BYTES_MIN)?;
        for _ in 0..count {
            let node = NodeId(reader.u64("voter node")?);
            let name = reader.name("voter name")?;
            let public_key = reader.array("voter public key")?;
            if bundle.voters.last().is_some_and(|before| before.node >= node) {
                return Err(DecodeError::invalid("voter node", "must be strictly ascending"));
            }
            if bundle
                .voters
                .iter()
                .any(|other| other.public_key == public_key || other.name == name)
            {
                return Err(DecodeError::invalid("voter", "must have a unique name and key"));
            }
            bundle.voters.push(BundleVoter { node, name, public_key });
        }
        reader.finish()?;
        Ok(bundle)
    }
}

/// Counts, by reason, the signature lines of a note that do not count for a voter set.
fn left_out(
    note: &SignedNote,
    valid: &[Cosignature],
    set: &VoterSet,
    window: &RangeInclusive<u64>,
) -> IgnoredSignatures {
    let cosigning = note.signatures.iter().filter(|line| !note.is_log_line(line)).count();
    let mut left_out = IgnoredSignatures {
        of_unknown_keys: cosigning.saturating_sub(valid.len()),
        ..IgnoredSignatures::default()
    };
    let mut counted = BTreeSet::new();
    for Cosignature { public_key, time } in valid {
        if !set.voters.iter().any(|voter| voter.public_key == *public_key) {
            left_out.of_unknown_keys += 1;
        } else if time < window.start() {
            left_out.too_old += 1;
        } else if time > window.end() {
            left_out.too_far_ahead += 1;
        } else if !counted.insert(*public_key) {
            left_out.repeated += 1;
        }
    }
    left_out
}

fn read_threshold(reader: &mut Reader<'_>) -> Result<Threshold, DecodeError> {
    match reader.u8("threshold")? {
        THRESHOLD_MAJORITY => Ok(Threshold::Majority),
        THRESHOLD_FIXED => Ok(Threshold::Fixed(reader.u16("threshold")?)),
        value => Err(DecodeError::unknown("threshold", value)),
    }
}

#[cfg(test)]
mod tests {
    use ledger_types::{Digest, VaultRef};

    use super::*;
    use crate::checkpoint::{Checkpoint, Origin};
    use crate::note::{NodeKey, NoteSignature};

    const NOW: u64 = 1_000_000;

    fn key(number: u8) -> NodeKey {
        NodeKey::from_seed(&[number; 32])
    }

    fn set(numbers: &[u8]) -> VoterSet {
        let voter = |number: &u8| Voter {
            name: format!("n{number}"),
            public_key: key(*number).public_key(),
        };
        VoterSet { voters: numbers.iter().map(voter).collect() }
    }

    fn bundle() -> TrustBundle {
        let voter = |number: u8| BundleVoter {
            node: NodeId(number.into()),
            name: format!("n{number}"),
            public_key: key(number).public_key(),
        };
        TrustBundle {
            domain: "a.ledger".into(),
            sequence: 1,
            issued_at: NOW - 10,
            expires_at: NOW + 100,
            system_log_epoch: 0,
            threshold: Threshold::Majority,
            floor: 1,
            max_age_seconds: 60,
            skew_seconds: 5,
            voters: (1..=3).map(voter).collect(),
        }
    }

    fn checkpoint() -> Checkpoint {
        let origin = Origin { domain: "a.ledger".into(), vault: VaultRef::new(1, 2), log_epoch: 0 };
        Checkpoint { origin, size: 7, root: Digest([1; 32]) }
    }

    fn cosign(number: u8, time: u64) -> NoteSignature {
        key(number).cosign(&checkpoint(), &format!("n{number}"), time)
    }

    fn count(lines: Vec<NoteSignature>, sets: &[VoterSet]) -> Result<SignatureCount, CountError> {
        let note = SignedNote::new(&checkpoint(), lines);
        bundle().count(&note, sets, TimeRule::Now(NOW))
    }

    fn one_of_two(left_out: IgnoredSignatures) -> Result<SignatureCount, CountError> {
        Err(CountError::TooFew { counted: 1, required: 2, left_out })
    }

    #[test]
    fn count_accepts_majority_within_time_window() {
        let three = [set(&[1, 2, 3])];
        let lines = vec![cosign(1, NOW - 60), cosign(2, NOW + 5)];
        assert_eq!(count(lines, &three), Ok(SignatureCount { keys: 2, oldest_time: NOW - 60 }));
        let too_old = IgnoredSignatures { too_old: 1, ..IgnoredSignatures::default() };
        assert_eq!(count(vec![cosign(1, NOW - 61), cosign(2, NOW)], &three), one_of_two(too_old));
        let early = IgnoredSignatures { too_far_ahead: 1, ..IgnoredSignatures::default() };
        assert_eq!(count(vec![cosign(1, NOW + 6), cosign(2, NOW)], &three), one_of_two(early));
        let outsider = IgnoredSignatures { of_unknown_keys: 1, ..IgnoredSignatures::default() };
        assert_eq!(count(vec![cosign(4, NOW), cosign(2, NOW)], &three), one_of_two(outsider));
        assert_eq!(count(vec![cosign(2, NOW)], &three), one_of_two(IgnoredSignatures::default()));
        assert_eq!(count(vec![cosign(1, NOW)], &[]), Err(CountError::NoVoters));
        assert_eq!(count(vec![cosign(1, NOW)], &[set(&[])]), Err(CountError::NoVoters));
    }

    #[test]
    fn count_ignores_duplicate_keys_and_log_signatures() {
        let three = [set(&[1, 2, 3])];
        let twice = IgnoredSignatures { repeated: 1, ..IgnoredSignatures::default() };
        assert_eq!(count(vec![cosign(1, NOW), cosign(1, NOW - 1)], &three), one_of_two(twice));
        let log = key(2).sign_log(&checkpoint());
        assert_eq!(
            count(vec![cosign(1, NOW), log], &three),
            one_of_two(IgnoredSignatures::default())
        );
        let mut two_names = set(&[1, 2, 3]);
        two_names.voters[1].public_key = key(1).public_key();
        let lines = vec![cosign(1, NOW), key(1).cosign(&checkpoint(), "n2", NOW)];
        assert_eq!(count(lines, &[two_names]), one_of_two(twice));
    }

    #[test]
    fn count_reports_reason_for_each_ignored_signature() {
        let log = key(1).sign_log(&checkpoint());
        let lines = vec![
            log,
            cosign(1, NOW),
            cosign(1, NOW - 2),
            cosign(2, NOW - 61),
            cosign(3, NOW - 100),
            cosign(3, NOW + 6),
            cosign(4, NOW),
            cosign(5, NOW),
        ];
        let left_out =
            IgnoredSignatures { of_unknown_keys: 2, repeated: 1, too_old: 2, too_far_ahead: 1 };
        let rejected = count(lines.clone(), &[set(&[1, 2, 3])]);
        assert_eq!(rejected, one_of_two(left_out));
        let text = rejected.expect_err("it does not count").to_string();
        let expected = "too few valid cosignatures: got 1, need 2; ignored: 2 too old, 1 dated in the future, 1 from keys already \
         counted, 2 from unknown keys";
        assert_eq!(text, expected);
        let none =
            CountError::TooFew { counted: 0, required: 1, left_out: IgnoredSignatures::default() };
        assert_eq!(none.to_string(), "too few valid cosignatures: got 0, need 1");
        // During a membership change, a voter of the other set counts as an unknown key for the best-matching set.
        let sets = [set(&[4, 6, 7, 8, 9]), set(&[1, 2, 3])];
        assert_eq!(count(lines, &sets), one_of_two(left_out));
    }

    /// Records all lookups and stored entries.
    #[derive(Default)]
    struct Memory {
        kept: std::sync::Mutex<BTreeMap<String, Vec<Cosignature>>>,
        recalled: std::sync::atomic::AtomicUsize,
    }

    impl CosignatureCache for Memory {
        fn recall(&self, note: &SignedNote, known: &[KnownSigner]) -> Option<Vec<Cosignature>> {
            let probe = format!("{note:?} {known:?}");
            let found = self.kept.lock().expect("no holder panics").get(&probe).cloned();
            let count = usize::from(found.is_some());
            self.recalled.fetch_add(count, std::sync::atomic::Ordering::Relaxed);
            found
        }

        fn keep(&self, note: &SignedNote, known: &[KnownSigner], valid: &[Cosignature]) {
            let probe = format!("{note:?} {known:?}");
            let before = self.kept.lock().expect("no holder panics").insert(probe, valid.to_vec());
            assert_eq!(before, None, "a cached note is not verified again");
        }
    }

    #[test]
    fn count_with_cache_matches_uncached_result() {
        let bundle = bundle();
        let memory = Memory::default();
        let check = |note: &SignedNote, sets: &[VoterSet], now| {
            let times = TimeRule::Now(now);
            let judged = bundle.count_remembered(note, sets, times, Some(&memory));
            assert_eq!(judged, bundle.count(note, sets, times));
            judged
        };
        let recalled = || memory.recalled.load(std::sync::atomic::Ordering::Relaxed);
        let good = SignedNote::new(&checkpoint(), vec![cosign(1, NOW), cosign(2, NOW)]);
        assert!(check(&good, &[set(&[1, 2, 3])], NOW).is_ok());
        assert_eq!(recalled(), 0);
        assert!(check(&good, &[set(&[1, 2, 3])], NOW).is_ok());
        assert_eq!(recalled(), 1, "the same note and the same keys");
        let late = NOW + bundle.max_age_seconds + 1;
        let too_old = check(&good, &[set(&[1, 2, 3])], late);
        assert!(matches!(too_old, Err(CountError::TooFew { counted: 0, .. })), "{too_old:?}");
        assert_eq!(recalled(), 2, "the signatures are valid but too old");
        assert!(check(&good, &[set(&[2, 3, 4])], NOW).is_err(), "among other keys one counts");
        let mut bad = good.clone();
        *bad.signatures[1].signature.last_mut().expect("it has bytes") ^= 1;
        for _ in 0..2 {
            let rejected = check(&bad, &[set(&[1, 2, 3])], NOW);
            assert!(matches!(rejected, Err(CountError::Note(_))), "{rejected:?}");
        }
        assert_eq!(recalled(), 2, "an invalid note is not cached");
    }

    #[test]
    fn count_accepts_either_voter_set_but_not_mixture() {
        let sets = [set(&[4, 5, 6]), set(&[1, 2, 3])];
        assert!(count(vec![cosign(1, NOW), cosign(2, NOW)], &sets).is_ok());
        assert!(count(vec![cosign(4, NOW), cosign(5, NOW)], &sets).is_ok());
        let mixed = count(vec![cosign(1, NOW), cosign(4, NOW)], &sets);
        assert_eq!(
            mixed,
            one_of_two(IgnoredSignatures { of_unknown_keys: 1, ..IgnoredSignatures::default() })
        );
    }

    #[test]
    fn bundle_enforces_threshold_floor_and_expiry() {
        let mut bundle = bundle();
        assert_eq!([1, 2, 3, 4, 5].map(|voters| bundle.required(voters)), [1, 2, 2, 3, 3]);
        let stricter = TrustBundle { floor: 2, ..bundle.clone() };
        assert_eq!([1, 3, 5].map(|voters| stricter.required(voters)), [2, 2, 3]);
        let fixed = TrustBundle { threshold: Threshold::Fixed(0), ..bundle.clone() };
        assert_eq!(fixed.required(3), 1);
        assert!(stricter.is_lowered_by(&bundle) && !bundle.is_lowered_by(&stricter));
        assert!(bundle.is_lowered_by(&fixed));
        let note = SignedNote::new(&checkpoint(), vec![cosign(1, NOW), cosign(2, NOW)]);
        bundle.expires_at = NOW - 1;
        let sets = [bundle.system_voters()];
        let expired = bundle.count(&note, &sets, TimeRule::Now(NOW));
        assert!(matches!(expired, Err(CountError::BundleExpired { .. })));
        assert!(bundle.count(&note, &sets, TimeRule::Any).is_ok());
    }

    #[test]
    fn bundle_encoding_is_canonical() {
        let bundle = bundle();
        let bytes = bundle.encode();
        assert_eq!(TrustBundle::decode(&bytes).as_ref(), Ok(&bundle));
        for offset in 0..bytes.len() {
            let mut mutated = bytes.clone();
            mutated[offset] ^= 1;
            if let Ok(other) = TrustBundle::decode(&mutated) {
                assert_ne!(other, bundle);
                assert_eq!(other.encode(), mutated);
            }
        }
    }
}
