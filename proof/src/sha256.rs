//! SHA-256, by the fastest implementation for this processor.
//!
//! `sha2` is the fastest with the x86 SHA extensions, and needs no C compiler. Without them, and on ARM, the assembly in
//! `ring` takes half the time or less. It is used there if the feature `ring` is enabled.

use ledger_types::Digest;
use sha2::{Digest as _, Sha256};

/// SHA-256 of the concatenated parts.
#[inline]
pub(crate) fn sha256(parts: &[&[u8]]) -> Digest {
    #[cfg(feature = "ring")]
    if !has_sha_extensions() {
        return with_ring(parts);
    }
    with_sha2(parts)
}

#[inline]
fn with_sha2(parts: &[&[u8]]) -> Digest {
    let mut hasher = Sha256::new();
    parts.iter().for_each(|part| hasher.update(part));
    Digest(hasher.finalize().into())
}

#[cfg(feature = "ring")]
fn with_ring(parts: &[&[u8]]) -> Digest {
    let mut hasher = ring::digest::Context::new(&ring::digest::SHA256);
    parts.iter().for_each(|part| hasher.update(part));
    Digest(hasher.finish().as_ref().try_into().expect("SHA-256 has 32 bytes"))
}

#[cfg(feature = "ring")]
#[inline]
fn has_sha_extensions() -> bool {
    #[cfg(target_arch = "x86_64")]
    return std::arch::is_x86_feature_detected!("sha");
    #[cfg(not(target_arch = "x86_64"))]
    false
}

#[cfg(all(test, feature = "ring"))]
mod tests {
    use super::*;

    #[test]
    fn implementations_agree_across_block_boundaries() {
        let data: Vec<u8> = (0..=200).collect();
        for len in 0..data.len() {
            let (first, second) = data[..len].split_at(len / 3);
            assert_eq!(with_ring(&[first, second]), with_sha2(&[&data[..len]]), "{len} bytes");
        }
    }
}
