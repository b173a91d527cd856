//! A crate without code, whose dependencies have the features that the tests need.
//!
//! Cargo compiles a crate once for each set of features, and then all crates that depend on it. This
//! crate is a default member of the workspace, so `cargo run` uses the same features as
//! `cargo test --workspace`, and the tests reuse its build. `make features` checks that.
//!
//! Nothing depends on this crate. The program that we ship is built with `--package sluice-node`, and
//! has none of these features.

// Otherwise cargo warns that the dependency is unused.
use sluice_http as _;
