//! Integration tests of proofs: forgeries, golden vectors and third-party implementations. They form one binary so that
//! the shared code is compiled once.

mod attacks;
mod checkers;
mod fixture;
mod forgeries;
mod ics23;
mod list_attacks;
mod other_libraries;
mod python;
mod tiles;
mod vectors;
