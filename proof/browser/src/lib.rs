//! The browser verifier: a WebAssembly module that checks saved proofs against a trust bundle.
//!
//! The module has no imports, so its report depends only on its inputs.
//!
//! A page allocates input buffers with `trust_room` and `proof_room`, writes the bytes there, and calls `check`. It
//! then reads the returned number of bytes at `report`. Each call invalidates all earlier addresses.

mod report;

use std::sync::Mutex;

use report::report_on;

/// Largest trust bundle or proof, in bytes.
const INPUT_BYTES_MAX: usize = 64 << 20;

static TRUST: Mutex<Vec<u8>> = Mutex::new(Vec::new());
static PROOF: Mutex<Vec<u8>> = Mutex::new(Vec::new());
static REPORT: Mutex<Vec<u8>> = Mutex::new(Vec::new());

/// Allocates `length` bytes for a trust bundle and returns their address; null if `length` exceeds the limit.
#[expect(unsafe_code, reason = "exports the function; its body is safe")]
#[unsafe(no_mangle)]
pub extern "C" fn trust_room(length: usize) -> *mut u8 {
    room(&TRUST, length)
}

/// Allocates `length` bytes for a saved proof and returns their address; null if `length` exceeds the limit.
#[expect(unsafe_code, reason = "exports the function; its body is safe")]
#[unsafe(no_mangle)]
pub extern "C" fn proof_room(length: usize) -> *mut u8 {
    room(&PROOF, length)
}

/// Checks the proof and returns the length of the report. `now` is in Unix seconds; 0 accepts signatures of any age.
#[expect(unsafe_code, reason = "exports the function; its body is safe")]
#[unsafe(no_mangle)]
pub extern "C" fn check(now: u64) -> usize {
    let fields = report_on(&content(&TRUST), &content(&PROOF), now);
    let mut bytes = Vec::new();
    for text in fields.iter().flat_map(|(name, value)| [*name, value.as_str()]) {
        let length = u32::try_from(text.len()).expect("fields are short");
        bytes.extend_from_slice(&length.to_le_bytes());
        bytes.extend_from_slice(text.as_bytes());
    }
    let length = bytes.len();
    *REPORT.lock().expect(ONE_THREAD) = bytes;
    length
}

/// The address of the report: alternating names and values, each a little-endian `u32` length followed by UTF-8.
#[expect(unsafe_code, reason = "exports the function; its body is safe")]
#[unsafe(no_mangle)]
pub extern "C" fn report() -> *const u8 {
    REPORT.lock().expect(ONE_THREAD).as_ptr()
}

/// The module is single-threaded and aborts on panic.
const ONE_THREAD: &str = "the lock is never contended or poisoned";

fn room(input: &Mutex<Vec<u8>>, length: usize) -> *mut u8 {
    if length > INPUT_BYTES_MAX {
        return std::ptr::null_mut();
    }
    let mut bytes = input.lock().expect(ONE_THREAD);
    *bytes = vec![0; length];
    bytes.as_mut_ptr()
}

fn content(input: &Mutex<Vec<u8>>) -> Vec<u8> {
    input.lock().expect(ONE_THREAD).clone()
}
