//! Checks that crates, and the modules in them, form layers.

mod apis;
mod crates;
mod modules;
