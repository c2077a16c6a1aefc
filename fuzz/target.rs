//! Entry point shared by all fuzz targets. The binary's name selects the body in `fuzz/bodies/`.

#![no_main]

libfuzzer_sys::fuzz_target!(|input: &[u8]| {
    ledger_fuzz_bodies::run(env!("CARGO_BIN_NAME"), input);
});
