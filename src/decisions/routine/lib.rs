//! The decisions of a channel that runs by itself, for `rebootctl channel run`.
//!
//! ```text
//! fleet ─► followers ─► blame: which releases have failed, and which versions are left out
//!                         ├─► compose: the next release, from the archives
//!                         └─► promotion: which release moves on, which waits, and which is pruned
//! ```

pub mod blame;
pub mod catalog;
pub mod compose;
pub mod followers;
pub mod promotion;
pub mod relations;
#[cfg(test)]
mod simulation;
pub mod state;
