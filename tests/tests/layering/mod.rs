//! Checks that the crates of a node, and the modules in them, form layers.

mod apis;
mod crates;
mod modules;
